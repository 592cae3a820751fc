// An editor for YAML, and a view of the differences between two texts.

import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { EditorView, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { minimalSetup } from "codemirror";
import { useEffect, useRef } from "preact/hooks";
import { nonce } from "./parts";

const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.comment, color: "var(--quiet)" },
]);

/** With `original`, the differences to it. */
export function Code({
  text,
  original,
  label = "Changes",
  onChange,
}: {
  text: string;
  original?: string;
  label?: string;
  onChange?: (text: string) => void;
}) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => {
    const common = [
      minimalSetup,
      lineNumbers(),
      yaml(),
      syntaxHighlighting(colours),
      EditorView.cspNonce.of(nonce),
      EditorView.lineWrapping,
    ];
    const own =
      original === undefined
        ? EditorView.updateListener.of((update) => update.docChanged && onChange!(update.state.doc.toString()))
        : [EditorView.editable.of(false), unifiedMergeView({ original, mergeControls: false, collapseUnchanged: { margin: 3 } })];
    const name = EditorView.contentAttributes.of({ "aria-label": original === undefined ? "YAML" : label, tabindex: "0" });
    const view = new EditorView({ doc: text, extensions: [common, own, name], parent: element.current! });
    return () => view.destroy();
  }, []);
  return <div class="code" ref={element} />;
}
