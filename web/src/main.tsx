import { render } from "preact";
import { App } from "./app";
import { followTheme } from "./theme";
import { restoreView } from "./wanted-view";
import "./style.css";

followTheme();
restoreView();
render(<App />, document.body);
