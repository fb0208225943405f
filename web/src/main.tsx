import { render } from "preact";
import { App } from "./app";
import { rememberScrolling } from "./location";
import { redeemLink } from "./login-link";
import { followTheme } from "./theme";
import { restoreView } from "./wanted-view";
import "./style.css";

followTheme();
redeemLink().then(() => {
  restoreView();
  rememberScrolling();
  render(<App />, document.body);
});
