// The login, and the connection to the master.

import { computed, signal } from "@preact/signals";
import { ApiError, call, loginProblem, send, setToken, sleep, token } from "./api";
import { route, navigate } from "./router";

const HEARTBEAT_MS = 3000;

export const session = signal<{ user: string; masters: string[]; hasQuorum?: boolean } | null>(null);
/** Without a quorum, the master has only the objects that it last knew. */
export const hasQuorum = computed(() => session.value?.hasQuorum !== false);
export const isOffline = signal(false);
/** Changes when the master is back, or another one has its address. All watches then start anew. */
export const connectionEpoch = signal(0);

/** Any site can link here, so the login of another user is replaced only after a question. */
async function adopt(offered: string) {
  const userOf = async (token: string) => (await call("api/session", { headers: { Authorization: `Bearer ${token}` } })).user;
  const [next, present] = [await userOf(offered), token.value && (await userOf(token.value).catch(() => null))];
  if (!present || present === next || confirm(`Log in as ${next}, instead of ${present}?`)) setToken(offered);
}

/** Takes a credential out of the address, where a link, another master or an issuer has put it. */
export async function logInFromAddress() {
  const { link, session: passed } = route.value.query;
  try {
    if (link || passed) navigate({ query: { link: "", session: "" } }, true);
    if (link) await adopt((await call("sessions", { method: "POST", headers: { "Kontiki-Link": link } })).token);
    else if (passed) await adopt(passed);
    else if (new URLSearchParams(location.search).has("state")) await (await import("./oidc")).finishLogin();
  } catch (error) {
    loginProblem.value = (error as Error).message;
  }
}

export async function logOut() {
  await send("api/session", { method: "DELETE" }).catch(() => {});
  setToken(null);
  location.replace(location.pathname);
}

/** Asks the master who the user is. It also shows whether the master is there: a watch cannot. */
export async function checkSession() {
  try {
    const found = await call("api/session", { signal: AbortSignal.timeout(HEARTBEAT_MS) });
    if (JSON.stringify(found) !== JSON.stringify(session.value)) session.value = found;
    if (isOffline.value) connectionEpoch.value++;
    isOffline.value = false;
  } catch (error) {
    isOffline.value = !(error instanceof ApiError && [401, 404].includes(error.code));
    if (isOffline.value) return;
    loginProblem.value =
      (error as ApiError).code === 404 ? (error as ApiError).message : "The session has ended, or the token is not valid.";
    session.value = null;
    setToken(null);
  }
}

export async function keepSession() {
  for (;;) {
    if (token.value && !document.hidden) await checkSession();
    await sleep(isOffline.value ? 1000 : HEARTBEAT_MS);
  }
}
