// Presigns commands with a client that is configured only by its environment. The argument is a JSON list of [NAME, INPUT].
import * as sdk from "@aws-sdk/client-s3";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";

const s3 = new sdk.S3Client();
const urls = JSON.parse(process.argv.at(-1)).map(([name, input]) => getSignedUrl(s3, new sdk[`${name}Command`](input)));
console.log(JSON.stringify(await Promise.all(urls)));
