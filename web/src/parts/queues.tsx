import type { TrafficQueue } from "../api.gen";
import { plural } from "../format";
import { linkTo } from "../location";
import { Notice } from "./basics";

/** Turns a Service port, such as "shop/web/80", into "shop/web". */
export const serviceOf = (upstream: string) => upstream.split("/", 2).join("/");

export function Queues({ queues }: { queues: TrafficQueue[] | null | undefined }) {
  return (
    <>
      {queues?.map(({ upstream, queued }) => (
        <Notice key={upstream} tone="warn">
          <span>
            Waiting for a free pod of <a href={linkTo("services/pods", { upstream })}>{upstream}</a>: {plural(queued, "request")}.{" "}
            <a href={linkTo("clients", { service: serviceOf(upstream) })}>Who causes the load?</a>
          </span>
        </Notice>
      ))}
    </>
  );
}
