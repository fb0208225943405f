import { render } from "preact";
import { App } from "./app";
import { rememberScrolling } from "./location";
import { followTheme } from "./theme";
import { restoreView } from "./wanted-view";
import "./style.css";

followTheme();
restoreView();
rememberScrolling();
render(<App />, document.body);
