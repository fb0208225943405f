import type { ComponentChildren } from "preact";
import { count } from "../format";
import { type Place, replaceParams, useRestoredScrolling } from "../location";
import { Empty } from "./basics";

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ComponentChildren;
  number?: boolean;
}

interface Layout<Row> {
  columns: Column<Row>[];
  /** Keeps focus and open dialogs with their row when the order changes. */
  id: (row: Row) => string;
  empty: ComponentChildren;
}

export function Table<Row>({ rows, columns, id, empty }: Layout<Row> & { rows: Row[] | null | undefined }) {
  if (!rows?.length) return <Empty>{empty}</Empty>;
  return (
    <table>
      <thead>
        <tr>
          {columns.map((c) => (
            <th key={c.title} scope="col" class={c.number ? "number" : undefined}>
              {c.title}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row) => (
          <tr key={id(row)}>
            {columns.map((c) => (
              <td key={c.title} data-label={c.title} class={c.number ? "number" : undefined}>
                {c.cell(row)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

export type View = Pick<Place, "params">;

/** The parameters of a paged operation. */
export const paging = (params: Place["params"]) => ({
  q: params.q,
  limit: 50,
  offset: Math.max(0, Math.floor(Number(params.offset)) || 0),
});

export function PagedTable<Row>({ page, params, ...layout }: Layout<Row> & View & { page: { items: Row[]; total: number } | undefined }) {
  useRestoredScrolling(!!page);
  if (!page) return <Empty>No data yet.</Empty>;
  const { offset, limit } = paging(params);
  const turnTo = (first: number) => {
    replaceParams({ offset: Math.max(0, first) });
    scrollTo(0, 0);
  };
  const nothing = params.q ? `Nothing matches “${params.q}”.` : layout.empty;
  return (
    <>
      <Table {...layout} rows={page.items} empty={page.total > 0 ? "The list ends before this page." : nothing} />
      {(page.total > limit || offset > 0) && (
        <footer class="row">
          <span class="grow soft">
            {page.items.length > 0 && `${count(offset + 1)}–${count(offset + page.items.length)} of ${count(page.total)}`}
          </span>
          <button type="button" disabled={offset === 0} onClick={() => turnTo(Math.min(offset, page.total) - limit)}>
            Previous
          </button>
          <button type="button" disabled={offset + limit >= page.total} onClick={() => turnTo(offset + limit)}>
            Next
          </button>
        </footer>
      )}
    </>
  );
}

export function Search({ params, hint }: View & { hint: string }) {
  return (
    <input
      class="grow"
      type="search"
      aria-label="Search"
      placeholder={hint}
      spellcheck={false}
      autocapitalize="off"
      value={params.q ?? ""}
      onInput={(event) => replaceParams({ q: event.currentTarget.value, offset: 0 })}
    />
  );
}

/** Chooses the value of the parameter `name`. */
export function Choice({ params, name, options }: View & { name: string; options: Record<string, string> }) {
  return (
    <select
      aria-label={name}
      value={params[name] ?? ""}
      onChange={(event) => replaceParams({ [name]: event.currentTarget.value, offset: 0 })}
    >
      {Object.entries(options).map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </select>
  );
}

export const counted = (title: string, total: number | undefined) => (
  <>
    {title} <span class="soft">{total !== undefined && count(total)}</span>
  </>
);

/** Searches and pages a list that the daemon sends whole. */
export function pageOf<Row>(rows: Row[] | null, params: Place["params"], text: (row: Row) => string) {
  const { q = "", offset, limit } = paging(params);
  const words = q.toLowerCase().split(/\s+/);
  const found = (rows ?? []).filter((row) => words.every((word) => text(row).toLowerCase().includes(word)));
  return { items: found.slice(offset, offset + limit), total: found.length };
}
