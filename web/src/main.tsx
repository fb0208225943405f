import { render } from "preact";
import { App } from "./app";
import { followTheme } from "./theme";
import "./style.css";

followTheme();
render(<App />, document.body);
