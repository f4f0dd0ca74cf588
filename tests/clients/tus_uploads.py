"""tuspy against a cluster: tus_uploads.py ADDRESS ADDRESS"""

import asyncio
import io
import os
import sys

import requests
from harness import security
from tusclient.client import TusClient

MIB = 1 << 20
first, second = (f'{security.scheme()}://{address}/v1/files' for address in sys.argv[1:3])
client = TusClient(f'{first}/-/tus', headers=security.bearer())
data = os.urandom(5 * MIB + 17)


def assert_stored(path):
    response = requests.get(f'{second}/{path}', headers=security.bearer(), timeout=60)
    assert response.status_code == 200 and response.content == data, (path, response.status_code)


# Without metadata, the node chooses the name.
uploader = client.uploader(file_stream=io.BytesIO(data))
uploader.upload()
head = requests.head(uploader.url, headers={'Tus-Resumable': '1.0.0', **security.bearer()}, timeout=60)
assert_stored(head.headers['Flotilla-File'])

client.uploader(file_stream=io.BytesIO(data), chunk_size=2 * MIB, upload_checksum=True,
                metadata={'bucket': 'tuspy', 'filename': 'checked'}).upload()
assert_stored('tuspy/checked')

uploader = client.uploader(file_stream=io.BytesIO(data), chunk_size=2 * MIB, metadata={'path': 'tuspy/resumed'})
uploader.upload(stop_at=2 * MIB)
assert requests.get(f'{second}/tuspy/resumed', headers=security.bearer(), timeout=60).status_code == 404
uploader = client.uploader(file_stream=io.BytesIO(data), chunk_size=2 * MIB, url=uploader.url.replace(first, second))
assert uploader.offset == 2 * MIB, uploader.offset
uploader.upload()
assert_stored('tuspy/resumed')

asyncio.run(client.async_uploader(file_stream=io.BytesIO(data), chunk_size=2 * MIB, metadata={'path': 'tuspy/async'}).upload())
assert_stored('tuspy/async')
print('tuspy: 4 uploads passed')
