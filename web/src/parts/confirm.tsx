import { createContext } from "preact";
import { useContext, useLayoutEffect, useState } from "preact/hooks";
import { refresh, useTask } from "../api";
import { Failure, Message, Notice, type Parent, type Tone } from "./basics";
import { Dialog } from "./dialog";

export interface Outcome {
  text: string;
  tone: Tone;
}

interface Action {
  label: string;
  question: string;
  effect: string;
  /** Values of which the user picks one, beginning with the default. */
  choices?: string[];
  /** Returns what the user should know before confirming. If it fails, the action can still be tried. */
  preview?: () => Promise<Outcome | undefined>;
  /** Returns what happened. A plain sentence means success. */
  run: (choice: string) => Promise<string | Outcome | undefined>;
}

const Confirm = createContext<((action: Action) => void) | undefined>(undefined);

/** Holds the dialog above the pages: an action often removes the button that began it. */
export function ConfirmProvider({ allowed, children }: Parent & { allowed: boolean }) {
  const [action, setAction] = useState<Action>();
  return (
    <Confirm.Provider value={allowed ? setAction : undefined}>
      {children}
      {action && <Confirmation key={action} action={action} onClose={() => setAction((now) => (now === action ? undefined : now))} />}
    </Confirm.Provider>
  );
}

export const useIsAdmin = () => useContext(Confirm) !== undefined;

/** A button that asks before it acts. Viewers do not see it. */
export function ConfirmButton(action: Action) {
  const confirm = useContext(Confirm);
  return confirm ? (
    <button type="button" onClick={() => confirm({ ...action })}>
      {action.label}…
    </button>
  ) : null;
}

function Confirmation({ action, onClose }: { action: Action; onClose: () => void }) {
  const [{ busy, data, error }, start] = useTask<string | Outcome>();
  const [{ data: preview }, startPreview] = useTask<Outcome | undefined>();
  useLayoutEffect(() => {
    if (action.preview) startPreview(action.preview);
  }, [action, startPreview]);
  const outcome: Outcome | undefined = typeof data === "string" ? { text: data, tone: "good" } : data;
  const shown = busy || error ? undefined : (outcome ?? preview);
  const [choice, setChoice] = useState(action.choices?.[0] ?? "");
  return (
    <Dialog title={action.question} onClose={onClose}>
      <p>{action.effect}</p>
      {action.choices && (
        <select aria-label={action.label} value={choice} onChange={(event) => setChoice(event.currentTarget.value)}>
          {action.choices.map((value) => (
            <option key={value}>{value}</option>
          ))}
        </select>
      )}
      <Failure error={error} />
      {shown && (
        <Notice tone={shown.tone}>
          <Message text={shown.text} />
        </Notice>
      )}
      <div class="row">
        <span class="grow soft">This action is logged.</span>
        <button type="submit">{data || busy ? "Close" : "Cancel"}</button>
        {!data && (
          <button
            type="button"
            class="primary"
            disabled={busy}
            onClick={() => start(async () => (await action.run(choice)) ?? "Done.").then(refresh)}
          >
            {busy ? "Working…" : action.label}
          </button>
        )}
      </div>
    </Dialog>
  );
}
