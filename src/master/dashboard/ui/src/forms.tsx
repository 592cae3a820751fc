// The parts of pages that change something: fields, confirmations, copying and downloads.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Dialog, Problem } from "./parts";

/** Runs work at the user's request, and keeps its state. */
export function useTask() {
  const [state, setState] = useState<{ isBusy?: boolean; error?: string }>({});
  const start = (work: () => Promise<unknown>) => {
    setState({ isBusy: true });
    work().then(
      () => setState({}),
      (error) => setState({ error: error.message }),
    );
  };
  /** The handler of a form, which passes the trimmed values of its fields. */
  const onSubmit = (work: (values: Record<string, string>) => Promise<unknown>) => (event: Event) => {
    event.preventDefault();
    const form = event.target as HTMLFormElement;
    // A list whose chosen option is gone has no value, which must not count as its default.
    const unchosen = [...form.querySelectorAll<HTMLSelectElement>("select[name]")].find((select) => select.selectedIndex < 0);
    if (unchosen) return setState({ error: `The ${unchosen.name} that you chose no longer exists. Choose another.` });
    const entries = [...new FormData(form)];
    start(() => work(Object.fromEntries(entries.map(([name, value]) => [name, String(value).trim()]))));
  };
  return { ...state, start, onSubmit };
}

export function Field({ label, hint, children }: { label: string; hint?: ComponentChildren; children: ComponentChildren }) {
  return (
    <div class="field">
      <label>
        <span>{label}</span>
        {children}
      </label>
      {hint && <small>{hint}</small>}
    </div>
  );
}

export interface Confirmed {
  /** The fields in the dialog. */
  values: Record<string, string>;
  report: (progress: string) => void;
  /** Set when the dialog is closed. */
  signal: AbortSignal;
}

interface ConfirmProps {
  title: string;
  button: string;
  isDanger?: boolean;
  /** Set while the dialog does not yet say what is affected. */
  isWaiting?: boolean;
  run: (confirmed: Confirmed) => Promise<unknown>;
  onClose: () => void;
  children: ComponentChildren;
}

/** A dialog that says what will happen, does it, and stays open if that fails. */
export function Confirm({ title, button, isDanger, isWaiting, run, onClose, children }: ConfirmProps) {
  const task = useTask();
  const [progress, report] = useState("");
  const abort = useRef(new AbortController()).current;
  useEffect(() => () => abort.abort(), []);
  return (
    <Dialog title={title} onClose={onClose}>
      <form onSubmit={task.onSubmit((values) => run({ values, report, signal: abort.signal }).then(onClose))}>
        {children}
        <p role="status">{task.isBusy && (progress || "Working…")}</p>
        <Problem text={task.error} />
        <div class="buttons">
          <button type="button" onClick={onClose}>
            Cancel
          </button>
          <button class={isDanger ? "danger" : "primary"} disabled={task.isBusy || isWaiting}>
            {button}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** A button that opens a confirmation. */
export function ConfirmButton({ label, isPrimary, ...props }: Omit<ConfirmProps, "onClose"> & { label?: string; isPrimary?: boolean }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" class={isPrimary ? "primary" : ""} aria-label={label} onClick={() => setOpen(true)}>
        {props.button}
      </button>
      {isOpen && <Confirm {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

/** A command to paste into a terminal. */
export function Command({ label, text }: { label: string; text: string }) {
  const [result, setResult] = useState("");
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => setResult("Copied"),
      () => setResult("Select it to copy"),
    );
  return (
    <div class="command">
      <pre role="group" aria-label={label}>
        {text}
      </pre>
      <button type="button" onClick={copy} onBlur={() => setResult("")}>
        {result || "Copy"}
      </button>
    </div>
  );
}

/** The browser reads a file after the click has returned. */
const DOWNLOAD_MS_MAX = 60000;

export function download(name: string, content: BlobPart) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS_MAX);
}
