import { useLayoutEffect, useRef } from "preact/hooks";
import type { Parent } from "./basics";

/** A modal dialog. Escape and any submit button close it. */
export function Dialog({ title, onClose, children }: Parent & { title: string; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-label={title} onClose={onClose}>
      <form method="dialog" class="stack">
        <h2>{title}</h2>
        {children}
      </form>
    </dialog>
  );
}
