// The settings of the cluster or of one machine, as a form that follows their schema in the API.

import { useState } from "preact/hooks";
import type { KubeObject } from "../api";
import { LastChange } from "../Changes";
import { useDraft } from "../drafts";
import { Confirm, useTask } from "../forms";
import { usePoll } from "../live";
import { update } from "../manifests";
import { isEqual } from "../mergePatch";
import { condition } from "../objects";
import { Card, counted, Filter, Problem, Prose, sentence, State, Table, toneOf } from "../parts";
import { apiPath, byId, may } from "../resources";
import { navigate, route } from "../router";
import { parseDocuments, toYaml } from "../yaml";
import { CHANGE_CONFIG, CONFIG_PATH, Needs, READ_CONFIG, useConfig } from "./common";
import { Rollout, rolloutState } from "./Rollout";

const SCHEMAS_PATH = "/openapi/v3/apis/kontiki.dev/v1";
const SCHEMA_POLL_MS = 300000;
/** The page Upgrade sets these, after its checks. */
const OMITTED = ["version", "finalizedVersion"];

interface Schema {
  type?: string;
  description?: string;
  enum?: string[];
  minimum?: number;
  maximum?: number;
  items?: Schema;
  properties?: Record<string, Schema>;
  "x-kubernetes-int-or-string"?: boolean;
}

interface Setting {
  /** Below `spec`, as in `backups.interval`. */
  path: string;
  section: string;
  schema: Schema;
  /** Numbers and words have an input, lists of words a line for each, and all else is YAML. */
  form: "word" | "lines" | "yaml";
}

const isWord = (schema?: Schema) => /string|integer|number|boolean/.test(schema?.type ?? "") || !!schema?.["x-kubernetes-int-or-string"];

/** The objects directly below `spec` are sections. A field at the top that takes anything holds settings of an earlier form. */
function settingsIn(spec: Schema): Setting[] {
  const setting = (path: string, section: string, schema: Schema): Setting => ({
    path,
    section,
    schema,
    form: isWord(schema) ? "word" : schema.items?.type === "string" ? "lines" : "yaml",
  });
  return Object.entries(spec.properties!).flatMap(([name, schema]) => {
    if (OMITTED.includes(name) || "x-kubernetes-preserve-unknown-fields" in schema) return [];
    if (!schema.properties) return [setting(name, "", schema)];
    return Object.entries(schema.properties).map(([field, inner]) => setting(`${name}.${field}`, name, inner));
  });
}

const valueAt = (settings: any, path: string) => path.split(".").reduce((parent, name) => parent?.[name], settings);

function textOf({ form }: Setting, value: any): string {
  if (value === undefined) return "";
  return form === "word" ? String(value) : form === "lines" ? value.join("\n") : toYaml(value).trimEnd();
}

/** The help has a default as the flag takes it, with commas between entries. This returns it as the field takes it. */
function defaultText({ form, schema }: Setting, text: string): string {
  const entries = text.includes(" ") ? [] : text.split(",");
  if (form === "word" || !entries.length) return text;
  if (form === "lines") return entries.join("\n");
  const isMap = schema.type === "object" && entries.every((entry) => /[<=]/.test(entry));
  return isMap ? toYaml(Object.fromEntries(entries.map((entry) => entry.split(/[<=](.*)/)))).trimEnd() : text;
}

/** An empty text removes the field, which then has its default. */
async function valueOf({ path, form, schema }: Setting, text: string): Promise<unknown> {
  const word = text.trim();
  if (!word) return undefined;
  if (form === "lines") return word.split(/\s*\n\s*/);
  if (form === "word")
    return schema.type === "boolean"
      ? word === "true"
      : schema.type !== "string" && /^-?\d{1,15}(\.\d+)?$/.test(word)
        ? Number(word)
        : word;
  try {
    const [value, ...others] = await parseDocuments(text);
    if (others.length) throw new Error("It has to be one document.");
    return value;
  } catch (error) {
    throw new Error(`${path}: ${(error as Error).message}`);
  }
}

async function withEdits(base: KubeObject, edits: [Setting, string][]): Promise<KubeObject> {
  const edited = structuredClone({ spec: {}, ...base }) as KubeObject;
  for (const [setting, text] of edits) {
    const parent = setting.section ? (edited.spec[setting.section] ??= {}) : edited.spec;
    const [name, value] = [setting.path.split(".").at(-1)!, await valueOf(setting, text)];
    if (value === undefined) delete parent[name];
    else parent[name] = value;
  }
  return edited;
}

/** What else a change of the ClusterConfig starts, or leaves undone. */
function pendingNotices(config: KubeObject): string[] {
  const isUndone = /^Roll(ed|ing)Back$/.test(rolloutState(config).reason);
  const { version = config.status.version } = config.spec;
  if (version === config.status.version)
    return isUndone ? ["the settings that were undone are still in the spec. Unless you correct them here, they are tried again too"] : [];
  return [isUndone ? `the change to ${version} has failed, and is not tried again` : `the spec also asks for the release ${version}`];
}

/** Settings that apply where the object has none. */
type Fallback = [source: string, settings: unknown];

interface RowProps {
  setting: Setting;
  text: string;
  fallbacks: Fallback[];
  isEdited: boolean;
  isReadOnly: boolean;
  onInput: (text: string) => void;
}

function Row({ setting, text, fallbacks, isEdited, isReadOnly, onInput }: RowProps) {
  const { path, schema, form } = setting;
  const [, help, byDefault = ""] = (schema.description ?? "").match(/^(.*?)(?: \[default: (.*)\])?$/s)!;
  const inherited = fallbacks.map(([source, settings]) => [source, textOf(setting, valueAt(settings, path))]);
  const [source, applied] = inherited.find(([, text]) => text) ?? ["Default", defaultText(setting, byDefault)];
  const placeholder = applied && `${source}:${applied.includes("\n") ? "\n" : " "}${applied}`;
  const choices = schema.type === "boolean" ? ["true", "false"] : schema.enum;
  const common = {
    id: `setting-${path}`,
    value: text,
    disabled: isReadOnly,
    "aria-describedby": `help-${path}`,
    onInput: (event: Event) => onInput((event.currentTarget as HTMLInputElement).value),
  };
  const format = { word: "", lines: `One per line${schema.items?.enum ? `: ${schema.items.enum.join(", ")}` : ""}.`, yaml: "YAML." }[form];
  return (
    <div class={isEdited ? "setting edited" : "setting"}>
      <div>
        <label for={common.id}>{path}</label>
        <small id={`help-${path}`}>
          <Prose text={`${sentence(help)} ${format}`} />
        </small>
      </div>
      {choices ? (
        <select {...common} class={text ? "" : "quiet"}>
          <option value="">{placeholder || "Default"}</option>
          {choices.map((choice) => (
            <option value={choice}>{choice}</option>
          ))}
        </select>
      ) : form === "word" ? (
        <input
          {...common}
          placeholder={placeholder}
          {...(schema.type === "integer" ? { type: "number", min: schema.minimum, max: schema.maximum } : { type: "text" })}
        />
      ) : (
        <textarea
          {...common}
          placeholder={placeholder}
          spellcheck={false}
          rows={Math.min(16, (text || placeholder).split("\n").length + 1)}
        />
      )}
    </div>
  );
}

interface FormProps {
  kind: "ClusterConfig" | "Machine";
  path: string;
  object: KubeObject;
  /** The first that has a setting counts. */
  fallbacks: Fallback[];
  isReadOnly: boolean;
}

function Form({ kind, path, object, fallbacks, isReadOnly }: FormProps) {
  const { data, error } = usePoll<any>(SCHEMAS_PATH, SCHEMA_POLL_MS);
  const { q = "", set = "", tab = "" } = route.value.query;
  const owner = kind === "Machine" ? object.metadata.name : "the cluster";
  /** `base` is the object at the first edit, so that a later change by someone else is not overwritten. */
  const [draft, setDraft] = useDraft<{ base: KubeObject; texts: Record<string, string> }>(`the settings of ${owner}`, {
    path: route.value.path,
    query: { tab },
  });
  const [notices, setNotices] = useState<string[]>();
  const task = useTask();
  if (!data) return <Problem text={error && `The schema of the settings cannot be read: ${error.message}`} />;
  const spec: Schema = data.components.schemas[`dev.kontiki.v1.${kind}`].properties.spec;
  const all = settingsIn(spec);
  const base = draft?.base ?? object;
  const saved = (setting: Setting) => textOf(setting, valueAt(base.spec, setting.path));
  const current = (setting: Setting) => draft?.texts[setting.path] ?? saved(setting);
  const edited = all.filter((setting) => current(setting).trim() !== saved(setting).trim());
  const save = async (isDryRun: boolean) =>
    update(
      path,
      base,
      await withEdits(
        base,
        edited.map((setting) => [setting, current(setting)]),
      ),
      isDryRun,
    );
  const matches = (setting: Setting) => `${setting.path} ${setting.schema.description}`.toLowerCase().includes(q.toLowerCase());
  const shown = all.filter((setting) => matches(setting) && (!set || saved(setting) || edited.includes(setting)));
  const sections = [...new Set(shown.map((setting) => setting.section))].sort();
  const value = (text: string) => (text.trim() ? <pre>{text}</pre> : <span class="quiet">default</span>);
  const edit = (setting: Setting, text: string) => {
    const texts = { ...draft?.texts, [setting.path]: text };
    if (text === saved(setting)) delete texts[setting.path];
    setDraft(Object.keys(texts).length ? { base, texts } : undefined);
  };
  const discard = () => task.start(async () => setDraft(undefined));
  const apply = async () => {
    await save(false);
    setDraft(undefined);
    document.querySelector("main")!.scrollTo({ top: 0 });
  };
  return (
    <>
      <form onSubmit={task.onSubmit(async () => setNotices((await save(true)).notices))}>
        <div class="toolbar">
          <div class="title">
            {!isReadOnly && (
              <button class="primary" disabled={!edited.length || task.isBusy}>
                {edited.length ? `Review ${counted(edited.length, "change")}` : "Review changes"}
              </button>
            )}
            {draft && (
              <button type="button" onClick={discard}>
                Discard
              </button>
            )}
            <label>
              <input type="checkbox" checked={!!set} onChange={() => navigate({ query: { set: set ? "" : "true" } }, true)} /> Only those
              that are set
            </label>
            <span class="quiet">{shown.length < all.length && `${shown.length} of ${all.length} settings`}</span>
            <Filter value={q} />
          </div>
          <Problem text={task.error?.replace(/^\S+ "\S+" is (forbidden|invalid): (?=spec)/, "")} />
        </div>
        <div class="cards">
          {sections.map((section) => (
            <Card key={section} wide title={section || "general"}>
              <p class="quiet">{spec.properties![section]?.description}</p>
              {shown
                .filter((setting) => setting.section === section)
                .map((setting) => (
                  <Row
                    key={setting.path}
                    setting={setting}
                    text={current(setting)}
                    fallbacks={fallbacks}
                    isEdited={edited.includes(setting)}
                    isReadOnly={isReadOnly}
                    onInput={(text) => edit(setting, text)}
                  />
                ))}
            </Card>
          ))}
        </div>
        {!shown.length && <p class="quiet">No setting matches.</p>}
      </form>
      {notices && (
        <Confirm
          title={`Change ${counted(edited.length, "setting")} of ${owner}?`}
          button="Apply"
          run={apply}
          onClose={() => setNotices(undefined)}
        >
          <Table
            titles={["Setting", "From", "To"]}
            rows={edited.map((setting) => [setting.path, value(saved(setting)), value(current(setting))])}
          />
          <p>
            Most settings restart Kontiki on {kind === "Machine" ? "this machine" : "each machine that uses them, one after the other"}.
            Pods keep running. With fewer than three masters, the API is unavailable while one restarts. A change that fails is undone.
          </p>
          {[...notices, ...(kind === "ClusterConfig" ? pendingNotices(object) : [])].map((notice) => (
            <p class="health warn">
              <Prose text={sentence(notice)} />
            </p>
          ))}
        </Confirm>
      )}
    </>
  );
}

function MachineSettings({ machine }: { machine: KubeObject }) {
  const state = condition(machine, "UpToDate");
  const observed = machine.status?.observed;
  const isUndone = state?.reason === "Failed" && observed?.failure && !isEqual(observed.failure.assignment.options, observed.options);
  return (
    <>
      <section class={`health ${toneOf(state?.reason ?? "") || "warn"}`}>
        <p role="status">
          <State tone={toneOf(state?.reason ?? "")}>{state?.reason}</State> <Prose text={sentence(state?.message)} />{" "}
          {isUndone
            ? "The machine runs with its earlier settings. Correct or empty the one that has failed."
            : "These settings take precedence over the machine's flags and the settings of the cluster."}
        </p>
        {isUndone && <LastChange kind="machines.kontiki.dev" name={machine.metadata.name} />}
      </section>
      <Form
        kind="Machine"
        path={apiPath(byId("machines.kontiki.dev")!, "", machine.metadata.name)}
        object={machine}
        fallbacks={[
          ["Its flag or file", observed?.localOptions],
          ["The cluster's", useConfig()?.spec],
        ]}
        isReadOnly={!may("patch", "machines.kontiki.dev")}
      />
    </>
  );
}

function ClusterSettings() {
  const config = useConfig();
  if (!config) return null;
  return (
    <>
      <Rollout config={config} isBrief />
      <Needs to="change settings" all={[CHANGE_CONFIG]} />
      <Form
        kind="ClusterConfig"
        path={CONFIG_PATH}
        object={config}
        fallbacks={[["Default", config.status.fixed]]}
        isReadOnly={!may("patch", "clusterconfigs.kontiki.dev")}
      />
    </>
  );
}

export default function Settings({ machine }: { machine?: KubeObject }) {
  if (machine) return <MachineSettings machine={machine} />;
  return (
    <Needs to="see the settings" all={[READ_CONFIG]}>
      <ClusterSettings />
    </Needs>
  );
}
