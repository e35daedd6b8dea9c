from django.contrib import admin

from inbox.models import Customer, Event, Mail


@admin.register(Customer)
class CustomerAdmin(admin.ModelAdmin):
    def get_readonly_fields(self, request, customer=None):
        # The positions belong to the row, and would skip another account's messages. That account needs a new row.
        return ["login"] if customer else []


admin.site.register(Mail, list_display=("customer", "subject"))
admin.site.register(Event, list_display=("customer", "seq", "data"))
