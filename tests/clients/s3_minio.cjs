// MinIO's JavaScript client, for s3_clients.py: s3_minio.cjs ADDRESS NAMES, where NAMES is a JSON list of files in ./tree.
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { Client } = require('minio');

const [endPoint, port] = process.argv[2].split(':');
const names = JSON.parse(process.argv[3]);
const { AWS_ACCESS_KEY_ID: accessKey, AWS_SECRET_ACCESS_KEY: secretKey, AWS_DEFAULT_REGION: region } = process.env;
const useSSL = Boolean(process.env.FLOTILLA_CA_FILE);
// The default part size is 64 MiB, which the files do not reach.
const client = new Client({ endPoint, port: Number(port), useSSL, accessKey, secretKey, region, partSize: 8 << 20 });
const bucket = 'minio-node';

async function main() {
  await client.makeBucket(bucket);
  for (const name of names) {
    await client.fPutObject(bucket, name, `tree/${name}`);
    const response = await fetch(await client.presignedGetObject(bucket, name));
    assert.ok(readFileSync(`tree/${name}`).equals(Buffer.from(await response.arrayBuffer())), name);
  }
  const listed = await client.listObjectsV2(bucket, '', true).toArray();
  assert.deepEqual(listed.map((item) => item.name).sort(), names.toSorted());
  await client.removeObjects(bucket, names);
  await client.removeBucket(bucket);
}

main();
