// An editor for YAML, and a view of the differences between two texts.

import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { search, searchKeymap } from "@codemirror/search";
import { EditorState } from "@codemirror/state";
import { EditorView, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { minimalSetup } from "codemirror";
import { useLayoutEffect, useRef } from "preact/hooks";
import { nonce } from "./parts";

const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.comment, color: "var(--quiet)" },
]);

interface CodeProps {
  text: string;
  /** With it, the differences to this text are shown. */
  original?: string;
  label?: string;
  /** Without it, the text cannot be edited. */
  onChange?: (text: string) => void;
}

export function Code({ text, original, label = original === undefined ? "YAML" : "Changes", onChange }: CodeProps) {
  const element = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const latestOnChange = useRef(onChange);
  latestOnChange.current = onChange;
  useLayoutEffect(() => {
    const extensions = [
      minimalSetup,
      lineNumbers(),
      yaml(),
      syntaxHighlighting(colours),
      search({ top: true }),
      keymap.of(searchKeymap),
      EditorView.cspNonce.of(nonce),
      EditorView.lineWrapping,
      EditorView.editable.of(!!onChange),
      EditorState.readOnly.of(!onChange),
      EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
      EditorView.updateListener.of((update) => update.docChanged && latestOnChange.current?.(update.state.doc.toString())),
      original === undefined ? [] : unifiedMergeView({ original, mergeControls: false, collapseUnchanged: { margin: 3 } }),
    ];
    view.current = new EditorView({ doc: text, extensions, parent: element.current! });
    return () => view.current!.destroy();
  }, [original, !onChange]);
  useLayoutEffect(() => {
    const { doc } = view.current!.state;
    if (text !== doc.toString()) view.current!.dispatch({ changes: { from: 0, to: doc.length, insert: text } });
  }, [text]);
  return <div class="code" ref={element} />;
}
