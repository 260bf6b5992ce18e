// The switch between the light and the dark theme. Until it is used, the system's preference applies.

const STORAGE_KEY = "hypercache.theme";

export function setUpTheme(button) {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const current = () => localStorage.getItem(STORAGE_KEY) ?? (system.matches ? "dark" : "light");
  const other = () => (current() === "dark" ? "light" : "dark");
  function apply() {
    document.documentElement.dataset.theme = current();
    button.textContent = other() === "dark" ? "Dark" : "Light";
    button.ariaLabel = `${button.textContent} theme`;
  }
  button.addEventListener("click", () => {
    localStorage.setItem(STORAGE_KEY, other());
    apply();
  });
  system.addEventListener("change", apply);
  apply();
}
