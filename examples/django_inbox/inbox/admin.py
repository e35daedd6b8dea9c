from django.contrib import admin

from inbox.models import Customer, Event, Mail

admin.site.register(Customer)
admin.site.register(Mail, list_display=("customer", "subject"))
admin.site.register(Event, list_display=("customer", "seq", "data"))
