// Text that the user has typed and not yet applied. It outlives its page and the end of a session. It may have the values
// of Secrets, so it is only in memory, and the browser asks before it closes or reloads the tab.

import { computed, effect, signal } from "@preact/signals";
import { useLayoutEffect } from "preact/hooks";
import { href, runningWork, type Target } from "./router";
import { session } from "./session";

export interface Draft {
  user: string;
  /** Names what is edited, and tells the draft from others. */
  title: string;
  /** The page of its editor. */
  href: string;
  value: unknown;
}

const all = signal<Draft[]>([]);
/** Those of the user who is logged in. */
export const drafts = computed(() => all.value.filter(({ user }) => user === session.value?.user));
/** The title of the draft whose editor is on the page. */
export const openDraft = signal("");

export const findDraft = (title: string) => drafts.value.find((draft) => draft.title === title);

export function discardDraft(draft?: Draft) {
  all.value = all.value.filter((other) => other !== draft);
}

/** Like `useState`, for the editor on the page `target`. The value `undefined` discards the draft. */
export function useDraft<T>(title: string, target: Target): [T | undefined, (value: T | undefined) => void] {
  const user = session.value?.user ?? "";
  useLayoutEffect(() => {
    openDraft.value = title;
    return () => void (openDraft.value === title && (openDraft.value = ""));
  }, [title]);
  const set = (value: T | undefined) => {
    const others = all.value.filter((draft) => draft.user !== user || draft.title !== title);
    all.value = value === undefined ? others : [...others, { user, title, href: href(target), value }];
  };
  return [findDraft(title)?.value as T | undefined, set];
}

/** Asks before it discards all drafts, and ends what runs in the page. Returns whether the user has agreed. */
export function confirmLossOfWork(question: string): boolean {
  const losses = [...drafts.value.map(({ title }) => `This is not applied yet: ${title}.`), ...runningWork.value];
  if (losses.length && !confirm([...losses, question].join("\n"))) return false;
  all.value = [];
  runningWork.value = [];
  return true;
}

const hasWork = computed(() => all.value.length + runningWork.value.length > 0);

// The listener would keep a page without work out of the back/forward cache of some browsers.
effect(() => {
  const ask = (event: Event) => event.preventDefault();
  if (hasWork.value) addEventListener("beforeunload", ask);
  return () => removeEventListener("beforeunload", ask);
});
