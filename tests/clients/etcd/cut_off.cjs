// Puts a key with grpc-js for each line of input, and prints the status code: node cut_off.cjs TARGET
// OpenTelemetry's SDK installs the library.
const grpc = require("@grpc/grpc-js");
const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");

const { FLOTILLA_CA_FILE: authority, FLOTILLA_TOKEN: token } = process.env;
const credentials = authority ? grpc.credentials.createSsl(readFileSync(authority)) : grpc.credentials.createInsecure();
const options = { "grpc.enable_http_proxy": 0, "grpc.ssl_target_name_override": "flotilla.test" };
const client = new grpc.Client(process.argv[2], credentials, options);
const metadata = new grpc.Metadata();
if (token) metadata.set("token", token);
const unchanged = (bytes) => bytes;

createInterface({ input: process.stdin }).on("line", () => {
  const request = Buffer.from("\x0a\x01k");
  const report = (error) => console.log(String(error?.code ?? 0));
  client.makeUnaryRequest("/etcdserverpb.KV/Put", unchanged, unchanged, request, metadata, report);
});
