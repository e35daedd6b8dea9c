from django.contrib import admin
from django.contrib.admin.views.decorators import staff_member_required
from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path

from inbox.models import Customer, client
from pydrm import ClusterRefused, Unavailable


@staff_member_required
def search(request, pk):
    """Search a mailbox over its open connection, whichever node holds it."""
    customer = get_object_or_404(Customer, pk=pk)
    try:
        delivered = client.send(f"mailbox-{customer.pk}", request.GET.get("q", ""))
    except (ClusterRefused, Unavailable) as error:
        return JsonResponse({"error": str(error)}, status=503)
    return JsonResponse({"uids": delivered.reply})


urlpatterns = [path("admin/", admin.site.urls), path("customers/<int:pk>/search", search)]
