// Gets a client certificate through a CertificateSigningRequest, as `kontiki kubeconfig create` does.
// The private key never leaves the browser.

import { call, patch, post, sleep } from "../api";
import { decodeBase64 } from "../secrets";

export const SIGNER = "kubernetes.io/kube-apiserver-client";
const REQUESTS_PATH = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const SIGNING_TIMEOUT_MS = 60000;
const POLL_MS = 200;

/** One value in DER. Nothing here is longer than 65,535 bytes. */
function der(tag: number, ...parts: Iterable<number>[]): number[] {
  const content = parts.flatMap((part) => [...part]);
  const { length } = content;
  return [tag, ...(length < 0x80 ? [length] : length < 0x100 ? [0x81, length] : [0x82, length >> 8, length & 0xff]), ...content];
}

const sequence = (...parts: Iterable<number>[]) => der(0x30, ...parts);
const bitString = (bytes: Iterable<number>) => der(0x03, [0], bytes);
const COMMON_NAME = der(0x06, [0x55, 0x04, 0x03]);
const P_256 = der(0x06, [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07]);
const ECDSA_WITH_SHA_256 = der(0x06, [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02]);

/** From the big-endian bytes of a number that is not negative. */
function integer(bytes: number[]): number[] {
  if (bytes.length > 1 && bytes[0] === 0) return integer(bytes.slice(1));
  return der(0x02, bytes[0] & 0x80 ? [0] : [], bytes);
}

/** A PEM file in base64, as the API and kubeconfigs have it. */
function encode(label: string, bytes: number[]): string {
  const lines = btoa(String.fromCharCode(...bytes)).match(/.{1,64}/g)!;
  return btoa([`-----BEGIN ${label}-----`, ...lines, `-----END ${label}-----`, ""].join("\n"));
}

/** A new key as in RFC 5915, which clients in Java need, and its request as in RFC 2986. */
async function generateRequest(user: string): Promise<{ key: string; request: string }> {
  const { subtle } = crypto;
  const { privateKey, publicKey } = await subtle.generateKey({ name: "ECDSA", namedCurve: "P-256" }, true, ["sign"]);
  const exported = async (format: "spki" | "raw") => new Uint8Array(await subtle.exportKey(format, publicKey));
  const subject = sequence(der(0x31, sequence(COMMON_NAME, der(0x0c, new TextEncoder().encode(user)))));
  const info = sequence(integer([0]), subject, await exported("spki"), der(0xa0));
  const signature = [...new Uint8Array(await subtle.sign({ name: "ECDSA", hash: "SHA-256" }, privateKey, Uint8Array.from(info)))];
  const pair = sequence(integer(signature.slice(0, 32)), integer(signature.slice(32)));
  const { d } = await subtle.exportKey("jwk", privateKey);
  const secret = Uint8Array.from(atob(d!.replace(/-/g, "+").replace(/_/g, "/")), (c) => c.charCodeAt(0));
  return {
    key: encode("EC PRIVATE KEY", sequence(integer([1]), der(0x04, secret), der(0xa0, P_256), der(0xa1, bitString(await exported("raw"))))),
    request: encode("CERTIFICATE REQUEST", sequence(info, sequence(ECDSA_WITH_SHA_256), bitString(pair))),
  };
}

export interface Certificate {
  user: string;
  groups?: string[];
  fingerprint: string;
  issuedAt?: string;
  notAfter: string;
  /** Its last connection to a master. */
  lastSeen?: string;
}

/** The tag and the content of each value in DER. */
function values(bytes: Uint8Array): [number, Uint8Array][] {
  if (bytes.length < 2) return [];
  const start = 2 + (bytes[1] & 0x80 ? bytes[1] & 0x7f : 0);
  const end = start + (start > 2 ? bytes.subarray(2, start).reduce((length, byte) => 256 * length + byte, 0) : bytes[1]);
  return [[bytes[0], bytes.subarray(start, end)], ...values(bytes.subarray(end))];
}

/** Reads the first certificate of a PEM file in base64, as in RFC 5280. The cluster may have shortened the time that was requested. */
export async function summarize(pem: string): Promise<Certificate> {
  const bytes = decodeBase64(atob(pem).split("-----")[2]);
  const contents = (der: Uint8Array) => values(der).map(([, content]) => content);
  const text = (content: Uint8Array) => new TextDecoder().decode(content);
  const [signed] = contents(contents(bytes)[0]);
  const [, , validity, subject] = values(signed).flatMap(([tag, content]) => (tag === 0x30 ? [content] : []));
  const attributes = contents(subject).flatMap(contents).map(contents);
  const named = (id: number) => attributes.flatMap(([oid, value]) => (String(oid) === String([0x55, 0x04, id]) ? [text(value)] : []));
  const end = text(contents(validity)[1]).padStart(15, "20");
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  return {
    user: named(0x03)[0] ?? "",
    groups: named(0x0a),
    fingerprint: Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join(""),
    notAfter: end.replace(/(....)(..)(..)(..)(..)(..)/, "$1-$2-$3T$4:$5:$6"),
  };
}

/** Certificate and key are in base64. */
export async function issue(user: string, expirationSeconds: number): Promise<{ certificate: string; key: string; expires?: string }> {
  const { key, request } = await generateRequest(user);
  const spec = {
    request,
    expirationSeconds,
    signerName: SIGNER,
    usages: ["digital signature", "client auth"],
  };
  const { metadata } = await post(REQUESTS_PATH, { metadata: { generateName: "csr-" }, spec });
  const path = `${REQUESTS_PATH}/${metadata.name}`;
  await patch(`${path}/approval`, { status: { conditions: [{ type: "Approved", status: "True", reason: "KontikiKubeconfig" }] } });
  for (const start = Date.now(); Date.now() - start < SIGNING_TIMEOUT_MS; await sleep(POLL_MS)) {
    const { certificate, conditions } = (await call(path)).status;
    const refusal = conditions.find((c: { type: string }) => c.type === "Denied" || c.type === "Failed");
    if (refusal) throw new Error(`The cluster refuses the certificate: ${refusal.message}`);
    if (certificate) return { certificate, key, expires: (await summarize(certificate)).notAfter };
  }
  throw new Error(`The request ${metadata.name} was approved, but not signed. Check that the cluster has a leader, and try again.`);
}
