// Requests to the API server, with the token of the user.

import { signal } from "@preact/signals";
import { withoutInternals } from "./texts";

/** An object of the API. Its kind is known only when the page runs, so its fields are not typed. */
export type KubeObject = { apiVersion?: string; kind?: string; metadata: Metadata; [field: string]: any };

export interface Metadata {
  name: string;
  namespace?: string;
  uid: string;
  resourceVersion?: string;
  generation?: number;
  creationTimestamp?: string;
  deletionTimestamp?: string;
  labels?: Record<string, string>;
  annotations?: Record<string, string>;
  ownerReferences?: { apiVersion: string; kind: string; name: string; uid: string; controller?: boolean }[];
  finalizers?: string[];
  managedFields?: unknown;
}

export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
  observedGeneration?: number;
}

/** The refusal of a request. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
  ) {
    super(message);
  }
}

/** The request has not reached the master, or its answer has not come back. */
export class ConnectionError extends Error {}

export const token = signal(localStorage.getItem("token"));
/** Why a login has failed or ended. */
export const loginProblem = signal("");

// All tabs have one login.
addEventListener("storage", () => (token.value = localStorage.getItem("token")));
addEventListener("pageshow", () => (token.value = localStorage.getItem("token")));

export function setToken(value: string | null) {
  if (value) localStorage.setItem("token", value);
  else localStorage.removeItem("token");
  token.value = value;
}

interface Options {
  method?: string;
  /** Sent as JSON. */
  body?: unknown;
  /** Sent as it is. */
  text?: string;
  /** Whether the request goes on when the page is closed. */
  keepalive?: boolean;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

/** Throws an ApiError or a ConnectionError unless the response is a success. */
export async function send(path: string, { body, text: plain, headers, ...options }: Options = {}): Promise<Response> {
  const request = new Request(path, {
    ...options,
    body: body === undefined ? plain : JSON.stringify(body),
    // A certificate in the browser would take precedence over the token.
    credentials: "omit",
    cache: "no-store",
    headers: { ...(token.value && { Authorization: `Bearer ${token.value}` }), "Content-Type": "application/json", ...headers },
  });
  const response = await fetch(request).catch((error) => {
    throw error instanceof TypeError ? new ConnectionError("The master does not answer.") : error;
  });
  if (response.ok) return response;
  const text = await response.text();
  const isStatus = response.headers.get("Content-Type")?.includes("json");
  throw new ApiError(response.status, withoutInternals((isStatus && JSON.parse(text).message) || text));
}

export async function call<T = any>(path: string, options?: Options): Promise<T> {
  return (await send(path, options)).json();
}

export function patch(path: string, body: unknown, type: "merge" | "json" | "strategic-merge" = "merge") {
  return call<KubeObject>(path, { method: "PATCH", body, headers: { "Content-Type": `application/${type}-patch+json` } });
}

export const post = (path: string, body: unknown) => call<KubeObject>(path, { method: "POST", body });

/** For `catch`: treats refusals with these codes as a result of `undefined`. */
export const ignoring =
  (...codes: number[]) =>
  (error: unknown) => {
    if (!(error instanceof ApiError && codes.includes(error.code))) throw error;
    return undefined;
  };

/** The warnings of the API server about a request. */
export function warningsOf(response: Response): string[] {
  const quoted = (response.headers.get("Warning") ?? "").matchAll(/299 - "((?:[^"\\]|\\.)*)"/g);
  return [...quoted].map(([, text]) => text.replace(/\\(.)/g, "$1"));
}

/** A path with the parameters that have a value. */
export function withQuery(path: string, parameters: Record<string, string | number | boolean | undefined>): string {
  const pairs = Object.entries(parameters).flatMap(([name, value]) => (value ? [[name, String(value)]] : []));
  return pairs.length ? `${path}${path.includes("?") ? "&" : "?"}${new URLSearchParams(pairs)}` : path;
}

/** The lines of a response, in the batches in which they arrive. */
export async function* lines(response: Response): AsyncGenerator<string[]> {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const all = (rest + part.value).split("\n");
    rest = all.pop()!;
    yield all;
  }
  if (rest) yield [rest];
}

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
