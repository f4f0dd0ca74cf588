// Uploads a file with Strapi's S3 provider at its defaults, and prints its URL: node s3_strapi.cjs ENDPOINT BUCKET FILE

const { createReadStream } = require("node:fs");
const { basename } = require("node:path");
const provider = require("@strapi/provider-upload-aws-s3");

const [endpoint, Bucket, path] = process.argv.slice(2);
const credentials = { accessKeyId: process.env.AWS_ACCESS_KEY_ID, secretAccessKey: process.env.AWS_SECRET_ACCESS_KEY };
const storage = provider.init({ s3Options: { endpoint, credentials, region: "us-east-1", forcePathStyle: true, params: { Bucket } } });
const file = { hash: basename(path), ext: ".png", mime: "image/png", stream: createReadStream(path) };
storage.uploadStream(file).then(() => console.log(file.url));
