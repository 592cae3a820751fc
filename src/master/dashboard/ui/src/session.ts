// The login, and the connection to the master.

import { computed, signal } from "@preact/signals";
import { ApiError, call, loginProblem, setToken, sleep, token } from "./api";
import { receiveToken } from "./failover";
import { confirmLogouts, endSessions, rememberSession } from "./logout";
import { route, navigate } from "./router";

const HEARTBEAT_MS = 3000;

interface Session {
  /** Names the session for its end. A token that is no session has none. */
  id?: string;
  user: string;
  masters: string[];
  hasQuorum?: boolean;
}

export const session = signal<Session | null>(null);
/** Without a quorum, the master has only the objects that it last knew. */
export const hasQuorum = computed(() => session.value?.hasQuorum !== false);
export const isOffline = signal(false);
/** Changes when the master is back, or another one has its address. All watches then start anew. */
export const connectionEpoch = signal(0);

const sessionOf = (token: string): Promise<Session> => call("api/session", { headers: { Authorization: `Bearer ${token}` } });

/** Any site can link here, so the login of another user is replaced only after a question. */
async function adopt(offered: string) {
  const next = await sessionOf(offered);
  const present = token.value ? await sessionOf(token.value).catch(() => null) : null;
  const isOtherUser = present && present.user !== next.user;
  if (isOtherUser && !confirm(`Log in as ${next.user}, instead of ${present.user}?`)) return rememberSession(next.id);
  if (isOtherUser) endSessions();
  rememberSession(next.id);
  setToken(offered);
}

/** Takes the login of a link, of an issuer, or of the page at another master. */
export async function logInFromAddress() {
  const { link, failover } = route.value.query;
  try {
    if (link || failover) navigate({ query: { link: "", failover: "" } }, true);
    if (link) await adopt((await call("sessions", { method: "POST", headers: { "Kontiki-Link": link } })).token);
    else if (failover) await adopt(await receiveToken());
    else if (new URLSearchParams(location.search).has("state")) await (await import("./oidc")).finishLogin();
  } catch (error) {
    loginProblem.value = (error as Error).message;
  }
}

/** Logs all tabs out at once, also if no master answers. */
function forgetLogin() {
  setToken(null);
  endSessions();
}

export function logOut() {
  loginProblem.value = "";
  forgetLogin();
  navigate({ path: [], query: { ns: "" } }, true);
}

/** Asks the master who the user is. It also shows whether the master is there: a watch cannot. */
export async function checkSession() {
  const asked = token.value;
  try {
    const found: Session = await call("api/session", { signal: AbortSignal.timeout(HEARTBEAT_MS) });
    if (token.value !== asked) return;
    rememberSession(found.id);
    if (JSON.stringify(found) !== JSON.stringify(session.value)) session.value = found;
    if (isOffline.value) connectionEpoch.value++;
    isOffline.value = false;
  } catch (error) {
    if (token.value !== asked) return;
    isOffline.value = !(error instanceof ApiError && [401, 404].includes(error.code));
    if (isOffline.value) return;
    loginProblem.value =
      (error as ApiError).code === 404 ? (error as ApiError).message : "The session has ended, or the token is not valid.";
    forgetLogin();
  }
}

// Another tab may have changed the token, and a hidden page must not go on showing the earlier user's objects.
token.subscribe((value) => {
  if (value) checkSession();
  else session.value = null;
});

export async function keepSession() {
  for (;;) {
    await Promise.all([confirmLogouts(), token.value && !document.hidden && checkSession()]);
    await sleep(isOffline.value ? 1000 : HEARTBEAT_MS);
  }
}
