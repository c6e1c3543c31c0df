"""Thumbnails behind FastAPI, made on runners that exist only while there is work. Needs fastapi, uvicorn and pillow.

uvicorn thumbnails:app --port 8000
curl --data-binary @photo.jpg 127.0.0.1:8000/thumbnail -o small.jpg
"""

from io import BytesIO
from pathlib import Path

from fastapi import FastAPI, HTTPException, Request, Response
from PIL import Image, ImageOps

import quorate

UPLOAD_BYTES = 10_000_000


@quorate.idempotent  # if its runner is lost, it runs again on another one
def make_thumbnail(data: bytes, side: int) -> bytes | None:  # a plain `def` may block
    try:
        image = ImageOps.exif_transpose(Image.open(BytesIO(data), formats=["JPEG", "PNG", "GIF", "WEBP"]))
        image.thumbnail((side, side))
    except OSError, SyntaxError, ValueError, Image.DecompressionBombError:  # how Pillow refuses a file
        return None
    image.convert("RGB").save(small := BytesIO(), "JPEG")
    return small.getvalue()


# Each runner imports this module, and takes its exports and its store from `lifespan`.
images = quorate.Pool(
    "images", quorate.pools.Subprocess("thumbnails:lifespan"), max=2, idle_s=5, max_waiting=8
)
lifespan = quorate.asgi.lifespan(
    exports=[images, make_thumbnail], store=Path(__file__).with_name("quorate.db")
)
app = FastAPI(lifespan=lifespan)


@app.post("/thumbnail")
async def thumbnail(request: Request) -> Response:
    data = bytearray()
    async for chunk in request.stream():
        data += chunk
        if len(data) > UPLOAD_BYTES:
            raise HTTPException(413, f"the file has more than {UPLOAD_BYTES} bytes")
    node: quorate.Node = request.state.node
    try:
        small = await node.pool(images).run(make_thumbnail, bytes(data), side=128)
    except quorate.PoolFull, quorate.PoolTimeout:
        raise HTTPException(503, "all runners are busy", {"Retry-After": "1"}) from None
    if small is None:
        raise HTTPException(415, "the file is not a usable JPEG, PNG, GIF or WebP image")
    return Response(small, media_type="image/jpeg")
