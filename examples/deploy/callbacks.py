"""The callbacks of the service that is deployed here. Every node registers them, because each may get any resource."""

from pydrm import Message, ResourceManager


def set_up(drm: ResourceManager) -> None:
    @drm.on_message  # the configuration refers to it by its name
    async def trades(message: Message) -> None:
        print(message.resource.id, message.token, message.data, flush=True)
