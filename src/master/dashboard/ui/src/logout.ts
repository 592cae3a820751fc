// Ends all sessions that this browser has opened. It keeps their IDs, which are no credentials, until a master has confirmed that.

import { signal } from "@preact/signals";
import { send } from "./api";

const CONFIRMATION_MS_MAX = 5000;
/** Each session has a key of its own, so that two tabs do not overwrite each other's. */
const PREFIX = "session:";

const keysWith = (state: string) => Object.keys(localStorage).filter((key) => key.startsWith(PREFIX) && localStorage[key] === state);

/** Whether a session has been logged out here, and may still be valid at the masters. */
export const isLogoutPending = signal(false);

export function rememberSession(id?: string) {
  if (id && !localStorage.getItem(PREFIX + id)) localStorage.setItem(PREFIX + id, "open");
}

export function endSessions() {
  for (const key of keysWith("open")) localStorage.setItem(key, "ended");
  return confirmLogouts();
}

/** Tells the master of the sessions that have ended. Those that it does not confirm are left for the next call. */
export async function confirmLogouts() {
  const confirm = async (key: string) => {
    const headers = { "Kontiki-Session": key.slice(PREFIX.length) };
    await send("sessions", { method: "DELETE", headers, keepalive: true, signal: AbortSignal.timeout(CONFIRMATION_MS_MAX) });
    localStorage.removeItem(key);
  };
  await Promise.allSettled(keysWith("ended").map(confirm));
  isLogoutPending.value = keysWith("ended").length > 0;
}
