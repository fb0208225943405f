import type { RoutesCheck } from "../api.gen";
import { linkTo } from "../location";
import { Tags } from "./basics";

/** Each name leads to the routes that the policy applies to. */
export function Policies({ names }: { names: string[] }) {
  return (
    <>
      {names.map((name, i) => (
        <span key={name}>
          {i > 0 && ", "}
          <a href={linkTo("routes", { q: name })}>{name}</a>
        </span>
      ))}
    </>
  );
}

export function Checks({ checks }: { checks: RoutesCheck[] }) {
  return (
    <>
      {checks.map(({ name, kind, object, except }) => (
        <div key={`${name} ${kind} ${object}`}>
          <Tags words={[name]} /> <span class="soft">of {kind}</span> {object}
          {except && <span class="soft">, except {except}</span>}
        </div>
      ))}
    </>
  );
}
