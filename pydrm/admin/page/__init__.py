"""
Routes for the admin page: `/`, and the static files in this package as `/page/NAME`.

The page is plain HTML, CSS and JavaScript modules, without a build step. It loads no external assets.
"""

from importlib.resources import files

from aiohttp import web

__all__ = ["ROUTES"]

TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript"}
HEADERS = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}

ROUTES = web.RouteTableDef()


@ROUTES.get("/")
async def _page(request: web.Request) -> web.Response:
    return _file("index.html")


@ROUTES.get("/page/{name:[a-z]+\\.(css|js)}")
async def _part(request: web.Request) -> web.Response:
    return _file(request.match_info["name"])


def _file(name: str) -> web.Response:
    try:
        text = files(__name__).joinpath(name).read_text("utf-8")
    except FileNotFoundError:
        raise web.HTTPNotFound from None
    return web.Response(text=text, content_type=TYPES[name.rpartition(".")[2]], charset="utf-8", headers=HEADERS)
