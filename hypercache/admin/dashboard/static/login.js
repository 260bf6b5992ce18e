// The login form, and the user's name in the header.
import { call, login } from "./api.js";
import { html, update } from "./dom.js";
import { capitalized } from "./format.js";
import { card, form, muted } from "./widgets.js";

let hasLoggedOut = false;

export function loginPage() {
  let hasTriedOpenUser = hasLoggedOut;
  const user = html("input", { name: "username", value: "default", required: true, autocomplete: "username", autocapitalize: "off" });
  const password = html("input", { name: "password", type: "password", autocomplete: "current-password" });
  const problem = html("p", { class: "problem", role: "alert" });
  const submit = () =>
    call("login", { user: user.value, password: password.value }).then(login.set, (error) => update(problem, `${capitalized(error.message)}.`));
  const fields = form(
    { class: "padded" },
    submit,
    muted("This page requires a user of the ACL, whose permissions apply."),
    html("label", {}, "User", user),
    html("label", {}, "Password", password),
    problem,
    html("button", { class: "primary" }, "Log in"),
  );
  const content = html("div", { class: "login", hidden: !hasLoggedOut }, card("Log in", null, fields));
  return {
    content,
    async refresh() {
      if (hasTriedOpenUser) return;
      const { open_user } = await call("access");
      hasTriedOpenUser = true;
      if (open_user) login.set(await call("login", { user: open_user }));
      content.hidden = false;
    },
  };
}

export function showAccount(element) {
  async function onclick() {
    hasLoggedOut = true;
    // The token is forgotten even if the node does not answer.
    await call("logout").catch(() => {});
    login.set(null);
  }
  const current = login.current();
  update(element, current && [muted(current.user), html("button", { type: "button", onclick }, "Log out")]);
}
