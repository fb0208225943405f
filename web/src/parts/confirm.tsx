import { createContext } from "preact";
import { useContext, useState } from "preact/hooks";
import { refresh, useTask } from "../api";
import { Failure, Message, Notice, type Parent } from "./basics";
import { Dialog } from "./dialog";

interface Action {
  label: string;
  question: string;
  effect: string;
  /** Values of which the user picks one, beginning with the default. */
  choices?: string[];
  /** Returns what happened, as a sentence. */
  run: (choice: string) => Promise<string | undefined>;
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
  const [{ busy, data, error }, start] = useTask<string>();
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
      {data && (
        <Notice tone="good">
          <Message text={data} />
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
