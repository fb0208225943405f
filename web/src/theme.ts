const system = matchMedia("(prefers-color-scheme: dark)");
const ofSystem = () => (system.matches ? "dark" : "light");

function show(theme: string) {
  document.documentElement.dataset.theme = theme;
  dispatchEvent(new Event("themechange"));
}

/** The theme is that of the system, unless the user chose the other one. */
export function followTheme() {
  const follow = () => show(localStorage.getItem("theme") ?? ofSystem());
  system.addEventListener("change", follow);
  follow();
}

export function toggleTheme() {
  const next = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  if (next === ofSystem()) localStorage.removeItem("theme");
  else localStorage.setItem("theme", next);
  show(next);
}
