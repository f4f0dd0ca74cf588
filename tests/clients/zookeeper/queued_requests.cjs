// Makes requests while the node is down, which the client then sends ahead of its token: queued_requests.cjs ADDRESS
const assert = require('node:assert/strict');
const { EventEmitter, once } = require('node:events');
const { promisify } = require('node:util');
const zookeeper = require('node-zookeeper-client');

async function main() {
  const client = zookeeper.createClient(process.argv[2], { sessionTimeout: 30000 });
  client.addAuthInfo('token', Buffer.from(process.env.FLOTILLA_TOKEN));
  client.connect();
  const call = (method, ...parameters) => promisify(client[method]).apply(client, parameters);

  await call('create', '/member', zookeeper.CreateMode.EPHEMERAL);
  await call('create', '/jobs');
  const watch = new EventEmitter();
  const fired = once(watch, 'event');
  await call('getChildren', '/jobs', (event) => watch.emit('event', event));
  console.log('ready');

  await once(client, 'disconnected');
  // More than a new session may send before its token.
  const paths = Array.from({ length: 200 }, (_, index) => `/jobs/${index}`);
  const creations = paths.map((path) => call('create', path, Buffer.alloc(1000)));
  console.log('queued');

  assert.deepEqual(await Promise.all(creations), paths);
  assert.equal((await fired)[0].getName(), 'NODE_CHILDREN_CHANGED');
  assert.deepEqual((await call('exists', '/member')).ephemeralOwner, client.getSessionId());
  process.exit(0);
}

setTimeout(() => assert.fail('timed out'), 120000);
main();
