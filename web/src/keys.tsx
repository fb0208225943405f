import { useLayoutEffect } from "preact/hooks";
import { linkTo } from "./location";
import { sections } from "./pages";
import { Fact } from "./parts/basics";
import { Dialog } from "./parts/dialog";
import { toggleTheme } from "./theme";

function moveAmongRows(step: number) {
  const links = [...document.querySelectorAll("tbody tr")].flatMap((row) => row.querySelector("a") ?? []);
  const at = links.findIndex((link) => link.closest("tr")?.contains(document.activeElement));
  links[Math.max(0, at + step)]?.focus();
}

function focusSearch() {
  const field = () => document.querySelector<HTMLElement>("main [type=search], main textarea");
  if (field()) return field()?.focus();
  addEventListener("hashchange", () => setTimeout(() => field()?.focus()), { once: true });
  location.hash = linkTo("routes");
}

export function useKeys(showHelp: (show: boolean) => void) {
  useLayoutEffect(() => {
    const anywhere: Record<string, () => void> = {
      ...Object.fromEntries(sections.map(({ page }, at) => [at + 1, () => location.assign(linkTo(page))])),
      "/": focusSearch,
      "?": () => showHelp(true),
      j: () => moveAmongRows(1),
      k: () => moveAmongRows(-1),
      t: toggleTheme,
    };
    const inField = (field: HTMLElement): typeof anywhere => ({
      Escape: () => field.blur(),
      ...(field.matches("[type=search]") && { ArrowDown: () => moveAmongRows(1) }),
    });
    const press = (event: KeyboardEvent) => {
      if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
      const { target } = event;
      const act = (target instanceof HTMLElement && target.matches("input, textarea, select") ? inField(target) : anywhere)[event.key];
      if (act) event.preventDefault();
      act?.();
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, [showHelp]);
}

export function Keys({ onClose }: { onClose: () => void }) {
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <dl class="facts">
        <Fact name="Go to a page">
          <kbd>1</kbd> to <kbd>{sections.length}</kbd>
        </Fact>
        <Fact name="Search">
          <kbd>/</kbd>
        </Fact>
        <Fact name="Next and previous row">
          <kbd>j</kbd> <kbd>k</kbd>
        </Fact>
        <Fact name="Open the row">
          <kbd>Enter</kbd>
        </Fact>
        <Fact name="Leave a field or dialog">
          <kbd>Esc</kbd>
        </Fact>
        <Fact name="Dark or light">
          <kbd>t</kbd>
        </Fact>
      </dl>
      <button type="submit">Close</button>
    </Dialog>
  );
}
