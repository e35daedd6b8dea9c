"""Customers and their messages. Saving or deleting a customer notifies the nodes."""

from django.db import models, transaction
from django.db.models.signals import post_delete, post_save
from django.dispatch import receiver

from pydrm import Client

client = Client(timeout=5)  # the addresses in PYDRM_ADMIN, or 127.0.0.1:8001


class Customer(models.Model):
    login = models.CharField(max_length=100)
    password = models.CharField(max_length=100)

    def __str__(self):
        return self.login


class Mail(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    uid_validity = models.BigIntegerField()  # changes when the server renumbers the mailbox
    uid = models.BigIntegerField()
    subject = models.TextField()

    class Meta:
        unique_together = ("customer", "uid_validity", "uid")


class Event(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    seq = models.BigIntegerField()
    data = models.JSONField()

    class Meta:
        unique_together = ("customer", "seq")


@receiver(post_save, sender=Customer)
def saved(**kwargs):
    # With robust=True, a save succeeds while no node is up. The next poll applies it.
    transaction.on_commit(lambda: client.refresh("customers"), robust=True)


@receiver(post_delete, sender=Customer)
def deleted(instance, **kwargs):
    # With `refresh`, the mass-deletion guard would withhold a bulk deletion.
    ids = f"mailbox-{instance.pk}", f"feed-{instance.pk}"
    transaction.on_commit(lambda: client.remove(*ids), robust=True)
