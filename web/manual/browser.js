import { addCopyButtons } from "./copy.js";
import { find } from "./dom.js";
import { enableSearch } from "./searchbox.js";
import { addTabs } from "./tabs.js";

enableSearch();
addTabs();
addCopyButtons();
find("#menu").addEventListener("click", () => {
  find("#menu").setAttribute("aria-expanded", String(document.body.classList.toggle("menu-open")));
});
// A link to the same page loads nothing, which would leave the menu over the text.
document.addEventListener("click", ({ target }) => {
  if (!(target instanceof Element && target.closest("#results a, #pages a"))) return;
  document.body.classList.remove("menu-open");
  find("#menu").setAttribute("aria-expanded", "false");
});
// In a long sidebar, the current page may be out of view.
find("#pages").scrollTop = (document.querySelector("[aria-current]")?.getBoundingClientRect().top ?? 0) - 0.7 * window.innerHeight;
