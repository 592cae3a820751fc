// What holds for the whole page: that it is out of date, what an action has led to, and what is not applied yet.

import { signal } from "@preact/signals";
import { loginProblem } from "./api";
import { discardDraft, drafts, openDraft } from "./drafts";
import { continueAt } from "./failover";
import { failingRequests } from "./live";
import { Prose, sentence } from "./parts";
import { pagePath } from "./router";
import { hasQuorum, isOffline, session } from "./session";

const outcomes = signal<string[]>([]);
pagePath.subscribe(() => (outcomes.value = []));

/** Shows what an action has led to, until the user dismisses it or opens another page. */
export function announce(text: string) {
  outcomes.value = [...outcomes.value.filter((other) => other !== text), text];
}

function OtherMasters({ text }: { text: string }) {
  const { masters } = session.value!;
  return <>{masters.length > 0 && [text, masters.map((address) => <button onClick={() => continueAt(address)}>{address}</button>)]}</>;
}

function Staleness() {
  const [failure] = Object.values(failingRequests.value);
  if (isOffline.value) {
    return (
      <div class="offline" role="alert">
        The master does not answer, so this page may be out of date. It goes on by itself when a master has this address.{" "}
        <OtherMasters text="Or continue at" />
      </div>
    );
  }
  if (!hasQuorum.value) {
    return (
      <div class="offline" role="alert">
        This master has no quorum. It shows objects as it last knew them, and can change nothing.{" "}
        <OtherMasters text="If it is only cut off, the others still work. Try" />
      </div>
    );
  }
  return failure ? (
    <p class="problem" role="alert">
      Part of this page is missing or out of date, and is requested again. {sentence(failure)}
    </p>
  ) : null;
}

function Dismissible({ text, onDismiss }: { text: string; onDismiss: () => void }) {
  return (
    <div class="health notice" role="status">
      <span>
        <Prose text={text} />
      </span>
      <button onClick={onDismiss}>Dismiss</button>
    </div>
  );
}

export function Notices() {
  const elsewhere = drafts.value.filter((draft) => draft.title !== openDraft.value);
  return (
    <>
      <Staleness />
      {loginProblem.value && (
        <Dismissible
          text={`${sentence(loginProblem.value)} You are still logged in as ${session.value!.user}.`}
          onDismiss={() => (loginProblem.value = "")}
        />
      )}
      {outcomes.value.map((text) => (
        <Dismissible text={text} onDismiss={() => (outcomes.value = outcomes.value.filter((other) => other !== text))} />
      ))}
      {elsewhere.map((draft) => (
        <div class="health notice" role="status">
          <span>
            Not applied yet: <a href={draft.href}>{draft.title}</a>
          </span>
          <button aria-label={`Discard ${draft.title}`} onClick={() => discardDraft(draft)}>
            Discard
          </button>
        </div>
      ))}
    </>
  );
}
