// Streams of unknown length are multipart uploads, whose ids this client sends back as its XML parser has converted them.
import assert from "node:assert";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { Client } from "minio";

const { hostname, port } = new URL(process.argv[2]);
const key = { accessKey: process.env.AWS_ACCESS_KEY_ID, secretKey: process.env.AWS_SECRET_ACCESS_KEY };
const client = new Client({ endPoint: hostname, port: Number(port), useSSL: false, ...key });

await client.makeBucket("streams");
const failures = [];
for (let number = 0; number < 1500; number++) {
  const name = `object-${number}`;
  try {
    await client.putObject("streams", name, Readable.from([Buffer.from(name)]));
    assert.equal(await text(await client.getObject("streams", name)), name);
  } catch (error) {
    failures.push(error);
  }
}
assert.equal(failures.length, 0, `${failures.length} uploads failed, the first with ${failures[0]}`);
await client.setBucketTagging("streams", { team: "web" });
console.log("all checks passed");
