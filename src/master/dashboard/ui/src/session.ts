// The login, and the connection to the master.

import { computed, signal } from "@preact/signals";
import { ApiError, call, ConnectionError, loginProblem, setToken, sleep, token } from "./api";
import { receiveToken } from "./failover";
import { confirmLogouts, endSessions, rememberSession } from "./logout";
import { route, navigate } from "./router";

const HEARTBEAT_MS = 3000;
const RETRY_MS = 1000;
const LOGIN_TRIES_MAX = 5;
/** An election takes less time than this. */
const ELECTION_MS_MAX = 6000;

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
/** Whether objects may have changed without the page knowing. */
export const isStale = computed(() => isOffline.value || !hasQuorum.value);
/** Changes when the master is back, or another one has its address. All watches then start anew. */
export const connectionEpoch = signal(0);

/** A link has left the address by now, so a reload would not repeat its login. */
async function retried<T>(request: () => Promise<T>): Promise<T> {
  for (let tries = 1; ; tries++) {
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof ConnectionError) || tries === LOGIN_TRIES_MAX) throw error;
    }
    await sleep(RETRY_MS);
  }
}

const sessionOf = (token: string) => retried(() => call<Session>("api/session", { headers: { Authorization: `Bearer ${token}` } }));
const openSession = (link: string) => retried(() => call("sessions", { method: "POST", headers: { "Kontiki-Link": link } }));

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
    if (link) await adopt((await openSession(link)).token);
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

/** When the master has first reported the present lack of a quorum. */
let quorumLostAt: number | undefined;

/** Asks the master who the user is. It also shows whether the master is there: a watch cannot. */
export async function checkSession() {
  const asked = token.value;
  try {
    const found: Session = await call("api/session", { signal: AbortSignal.timeout(HEARTBEAT_MS) });
    if (token.value !== asked) return;
    rememberSession(found.id);
    quorumLostAt = found.hasQuorum === false ? (quorumLostAt ?? Date.now()) : undefined;
    if (quorumLostAt && session.value?.hasQuorum) found.hasQuorum = Date.now() - quorumLostAt < ELECTION_MS_MAX;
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
  if (!value) return void (session.value = null);
  loginProblem.value = "";
  checkSession();
});

export async function keepSession() {
  for (;;) {
    await Promise.all([confirmLogouts(), token.value && !document.hidden && checkSession()]);
    await sleep(isOffline.value || quorumLostAt ? RETRY_MS : HEARTBEAT_MS);
  }
}
