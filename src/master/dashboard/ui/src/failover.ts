// Takes the login along to another master. The token passes from window to window, as an address would stay in the history.

import { token } from "./api";
import { href } from "./router";

const READY = "kontiki-ready-for-token";
/** How long the new page waits for the one that has opened it. */
const ANSWER_MS_MAX = 5000;

/** Opens the present page at another master. Only that master's origin gets the token. */
export function continueAt(address: string) {
  const { origin, href: url } = new URL(`https://${address}${location.pathname}${href({ query: { failover: "true" } })}`);
  const opened = open(url);
  addEventListener("message", function answer(event) {
    if (!opened || event.source !== opened || event.origin !== origin || event.data !== READY) return;
    removeEventListener("message", answer);
    opened.postMessage({ token: token.value }, origin);
  });
}

/** The token of the page that has opened this one with `continueAt`. */
export function receiveToken(): Promise<string> {
  return new Promise((resolve, reject) => {
    addEventListener("message", ({ source, data }) => source && source === opener && data?.token && resolve(String(data.token)));
    opener?.postMessage(READY, "*");
    setTimeout(() => reject(new Error("The page of the other master has not passed its login on. Log in again.")), ANSWER_MS_MAX);
  });
}
