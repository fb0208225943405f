import type { AdminProblem } from "../api.gen";
import { Badge, Card, Message } from "./basics";

export function Level({ problem }: { problem: AdminProblem }) {
  return problem.warning ? <Badge tone="warn">warning</Badge> : <Badge tone="bad">error</Badge>;
}

/** Whether the message begins with the name of its field, as problem.Names in Go. */
function namesField({ field = "", message }: AdminProblem) {
  const name = /(?:annotations|data)\[(.+)\]$/.exec(field)?.[1] ?? field;
  return /^(?:annotation )?"?([^ ":]*)/.exec(message)?.[1] === name;
}

export function Problem({ problem: p }: { problem: AdminProblem }) {
  return (
    <div>
      <p>
        <strong>
          {p.kind} {p.namespace ? `${p.namespace}/${p.name}` : p.name}
        </strong>{" "}
        {p.field && !namesField(p) && <code>{p.field}</code>} <span class="soft">{p.origin}</span>
      </p>
      <p>
        {p.reason}: <Message text={p.message} />
      </p>
    </div>
  );
}

export function Problems({ problems, title = "Errors and warnings" }: { problems: AdminProblem[] | null | undefined; title?: string }) {
  if (!problems?.length) return null;
  return (
    <Card title={title}>
      <ul class="list">
        {problems.map((p) => (
          <li key={JSON.stringify(p)}>
            <Level problem={p} />
            <Problem problem={p} />
          </li>
        ))}
      </ul>
    </Card>
  );
}
