import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { HealthVerdict } from "../api.gen";
import { clock, day, duration } from "../format";

export type Tone = "good" | "warn" | "bad" | "idle";

export interface Parent {
  children?: ComponentChildren;
}

const shapes: Record<Tone, string> = {
  good: "M2.5 8.5l3.5 3.5 7.5-8",
  warn: "M8 1.5l7 12.5H1zM8 6.5v2.5M8 11.5v.1",
  bad: "M5 1h6l4 4v6l-4 4H5l-4-4V5zM5.5 5.5l5 5M10.5 5.5l-5 5",
  idle: "M5.5 3.5v9M10.5 3.5v9",
};

function Sign({ tone }: { tone: Tone }) {
  return (
    <svg class="sign" viewBox="0 0 16 16" aria-hidden="true">
      <path d={shapes[tone]} />
    </svg>
  );
}

export function Badge({ tone, children }: Parent & { tone: Tone }) {
  return (
    <span class={`badge ${tone}`}>
      <Sign tone={tone} />
      {children}
    </span>
  );
}

/** Shows a state as the daemon has judged it. No page decides by itself that something is healthy. */
export function State({ verdict }: { verdict: HealthVerdict | undefined }) {
  return verdict ? <Badge tone={verdict.tone as Tone}>{verdict.text}</Badge> : null;
}

export function Notice({ tone, children }: Parent & { tone: Tone }) {
  return (
    <p class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Sign tone={tone} />
      {children}
    </p>
  );
}

export function Failure({ error }: { error: string | undefined }) {
  return error ? (
    <Notice tone="bad">
      <Message text={error} />
    </Notice>
  ) : null;
}

/** A card scrolls if its content is too wide. One without links needs `focusable`, or a keyboard could not scroll it. */
export function Card({ title, aside, focusable, children }: Parent & { title?: string; aside?: ComponentChildren; focusable?: boolean }) {
  return (
    <section class="card" aria-label={title} tabIndex={focusable ? 0 : undefined}>
      {title && (
        <header class="row">
          <h2 class="grow">{title}</h2>
          {aside}
        </header>
      )}
      {children}
    </section>
  );
}

export function Heading({ title, children }: Parent & { title: ComponentChildren }) {
  return (
    <div class="row">
      <h1 class="grow">{title}</h1>
      {children}
    </div>
  );
}

export function Empty({ children }: Parent) {
  return <p class="empty">{children}</p>;
}

export function Tags({ words }: { words: string[] | undefined }) {
  return (
    <>
      {words?.map((word) => (
        <span class="tag" key={word}>
          {word}
        </span>
      ))}
    </>
  );
}

/** One entry of a dl of the class "facts". */
export function Fact({ name, children }: Parent & { name: string }) {
  return children ? (
    <>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </>
  ) : null;
}

/** Shows a message of the daemon, in which commands stand between backquotes. */
export function Message({ text }: { text: string }) {
  return <>{text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? <code key={at}>{part}</code> : part))}</>;
}

export function Command({ text }: { text: string }) {
  const [label, setLabel] = useState("Copy");
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => setLabel("Copied"),
      () => setLabel("Not allowed"),
    );
  return (
    <>
      <code>{text}</code>
      {isSecureContext && (
        <button type="button" onClick={copy} onBlur={() => setLabel("Copy")}>
          {label}
        </button>
      )}
    </>
  );
}

export function Since({ time }: { time: string | undefined }) {
  if (!time) return null;
  const at = new Date(time);
  return (
    <time dateTime={time} title={`${day(at)} ${clock(at)}`}>
      {duration(Math.max(0, Date.now() - at.getTime()))} ago
    </time>
  );
}

/** Shows the local time, and the day unless it is today. */
export function Moment({ time }: { time: string }) {
  const at = new Date(time);
  return (
    <time dateTime={time} title={time}>
      {day(at) === day(new Date()) ? clock(at) : `${day(at)} ${clock(at)}`}
    </time>
  );
}
