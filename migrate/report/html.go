package report

import (
	"bytes"
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/net/html"
)

//go:embed report.css
var style string

// attributes holds HTML attributes as alternating names and values.
type attributes []string

func cssClass(name string) attributes { return attributes{"class", name} }

// Any part other than attributes or nodes becomes text, which html.Render escapes.
func element(name string, parts ...any) *html.Node {
	e := &html.Node{Type: html.ElementNode, Data: name}
	for _, part := range parts {
		switch part := part.(type) {
		case attributes:
			for i := 0; i < len(part); i += 2 {
				e.Attr = append(e.Attr, html.Attribute{Key: part[i], Val: part[i+1]})
			}
		case *html.Node:
			e.AppendChild(part)
		case []*html.Node:
			for _, child := range part {
				e.AppendChild(child)
			}
		default:
			e.AppendChild(&html.Node{Type: html.TextNode, Data: fmt.Sprint(part)})
		}
	}
	return e
}

func renderEach[T any](items []T, render func(T) *html.Node) []*html.Node {
	var nodes []*html.Node
	for _, item := range items {
		nodes = append(nodes, render(item), &html.Node{Type: html.TextNode, Data: "\n"})
	}
	return nodes
}

// HTML returns the migration report as a self-contained page without scripts.
//
// The page is built from nodes rather than with html/template, because templates call methods by name. That forces the linker to keep
// every exported method of the program, which adds 36 MB to the binary and 19 MiB to each of its processes.
func (p *Page) HTML() ([]byte, error) {
	head := element("head",
		element("meta", attributes{"charset", "utf-8"}),
		element("meta", attributes{"http-equiv", "Content-Security-Policy", "content", "default-src 'none'; style-src 'unsafe-inline'"}),
		element("meta", attributes{"name", "viewport", "content", "width=device-width, initial-scale=1"}),
		element("title", "From ", p.From, ": ", p.Title),
		element("style", style))
	b := bytes.NewBufferString("<!DOCTYPE html>\n")
	if err := html.Render(b, element("html", attributes{"lang", "en"}, head, p.htmlBody())); err != nil {
		return nil, fmt.Errorf("write the report as HTML: %w", err)
	}
	return append(b.Bytes(), '\n'), nil
}

func (p *Page) htmlSummary() *html.Node {
	summary := element("div", cssClass("counts"))
	// The name of a level is also the CSS class that colors the number.
	addCount := func(level Level, n int, caption string) {
		summary.AppendChild(element("div", element("b", cssClass(string(level)), n), caption))
	}
	if p.Summary.Closed > 0 {
		addCount(Closed, p.Summary.Closed, "failing closed, in whole or in part")
	}
	addCount(NotServed, p.Summary.NotServed, "not served, in whole or in part")
	addCount(Different, p.Summary.Different, "served differently")
	addCount(Alike, p.Summary.Alike, "served alike")
	const uncolored = ""
	addCount(uncolored, CountActionable(p.Findings), "settings to review")
	return summary
}

func (p *Page) htmlBody() *html.Node {
	nav := element("nav")
	body := element("body",
		element("h1", "From ", p.From, " to headgate"),
		element("p", cssClass("dim"), p.Installation, element("br"), p.Counts),
		p.htmlSummary(),
		nav)
	addSection := func(id, title string, itemCount int, content any) {
		if itemCount > 0 {
			linkText, _, _ := strings.Cut(title, ",")
			nav.AppendChild(element("a", attributes{"href", "#" + id}, linkText))
			body.AppendChild(element("section", element("h2", attributes{"id", id}, title), content))
		}
	}
	causes := Causes(p.Routes)
	// The list is sorted with the level Closed first, so the number of those causes is the position at which to split it.
	closedCount := 0
	for _, cause := range causes {
		if cause.Level == Closed {
			closedCount++
		}
	}
	closingCauses, otherCauses := causes[:closedCount], causes[closedCount:]
	annotationTable := renderTable(p.Annotations, []string{"annotation", "Ingresses", "difference from " + p.From},
		func(a Annotation) []any { return []any{element("code", a.Name), a.Ingresses, a.Difference} })
	settingsTable := renderTable(p.Settings, []string{"key", "value", "origin"},
		func(s Setting) []any { return []any{element("code", s.Key), element("code", s.Value), s.Origin} })
	routesTitle := p.Noun

	unexamined, installation := p.splitFindings()
	addSection("unexamined", unexaminedHeading, len(unexamined), renderEach(unexamined, Finding.htmlNode))
	addSection("closed", "Failing closed", len(closingCauses), renderEach(closingCauses, Cause.htmlNodeWithRoutes))
	addSection("installation", "The installation", len(installation), renderEach(installation, Finding.htmlNode))
	addSection("causes", "Differences and notes", len(otherCauses), renderEach(otherCauses, Cause.htmlNodeWithRoutes))
	addSection(strings.ToLower(routesTitle), routesTitle, len(p.Routes), renderEach(p.Routes, Route.htmlNode))
	addSection("annotations", "Annotations in use", len(p.Annotations), annotationTable)
	addSection("settings", "headgate.yaml", len(p.Settings), settingsTable)
	addSection("plan", "The plan", len(p.Plan), element("ol", renderEach(p.Plan, Step.htmlNode)))
	addSection("back", rollbackHeading, len(p.Rollback), element("ol", renderEach(p.Rollback, Step.htmlNode)))
	return body
}

func renderTable[T any](rows []T, titles []string, cells func(T) []any) *html.Node {
	headerCell := func(title string) *html.Node { return element("th", title) }
	dataCell := func(content any) *html.Node { return element("td", content) }
	dataRow := func(row T) *html.Node { return element("tr", renderEach(cells(row), dataCell)) }
	headerRow := element("tr", renderEach(titles, headerCell))
	return element("table", headerRow, renderEach(rows, dataRow))
}

func commandBlock(lines []string) []*html.Node {
	if len(lines) == 0 {
		return nil
	}
	return []*html.Node{element("pre", strings.Join(lines, "\n"))}
}

func (f Finding) htmlNode() *html.Node {
	return f.htmlRow(append(slices.Clone(f.Items), f.acceptHint())...)
}

func (c Cause) htmlNodeWithRoutes() *html.Node {
	var names []string
	for _, r := range c.Routes {
		names = append(names, r.name())
	}
	return c.htmlRow(c.summaryLine(), strings.Join(names, ", "))
}

func (f Finding) htmlRow(details ...string) *html.Node {
	color := string(f.Level)
	if f.Level == Alike {
		color = "dim"
	}
	sentence := element("p", f.Message)
	if f.Subject != "" {
		sentence = element("p", element("b", f.Subject), ": ", f.Message)
	}
	details = slices.DeleteFunc(details, func(line string) bool { return line == "" })
	below := renderEach(details, func(line string) *html.Node { return element("p", cssClass("dim"), line) })
	return element("div", cssClass("row"), element("span", cssClass(color), f.label()), element("div", sentence, commandBlock(f.Lines), below))
}

func (r Route) htmlNode() *html.Node {
	details := strings.Join(r.Hosts, " ")
	if r.Origin != "" {
		details += " (" + r.Origin + ")"
	}
	title := element("p", element("b", r.name()), " ", element("span", cssClass("dim"), details))
	return element("div", cssClass("row"), element("span", cssClass(string(r.Verdict)), r.Verdict.displayName()), title)
}

func (s Step) htmlNode() *html.Node { return element("li", s.Text, commandBlock(s.Lines)) }
