package main

import (
	"embed"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"text/template"
)

// The paths are relative to the root of the repository.
const (
	pageFile   = "docs/performance.md"
	methodFile = "docs/development/measurements.md"
	budgetFile = "docs/development/budgets.md"
	chartFile  = "docs/images/performance.svg"
	readmeFile = "README.md"
)

// These marker lines enclose the generated table in the README.
const (
	readmeStart = "<!-- `make bench-report` writes this table. -->\n"
	readmeEnd   = "<!-- End of the table. -->\n"
)

// notMeasured is shown instead of a number if its benchmark was skipped.
const notMeasured = "–"

//go:embed templates
var templates embed.FS

// writePages writes nothing if any file fails to render.
func writePages(all results) error {
	readme, err := os.ReadFile(readmeFile)
	if err != nil {
		return err
	}
	files, err := renderPages(all, string(readme))
	if err != nil {
		return err
	}
	for path, text := range files {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func renderPages(all results, readme string) (map[string]string, error) {
	if err := all.checkOrigins(); err != nil {
		return nil, err
	}
	parsed, err := template.New("").Funcs(templateFuncs(all)).ParseFS(templates, "templates/*")
	if err != nil {
		return nil, err
	}
	files := map[string]string{}
	templateByPath := map[string]string{
		pageFile: "page.tmpl", methodFile: "measurements.tmpl",
		budgetFile: "budgets.tmpl", chartFile: "chart.tmpl", readmeFile: "headlines.tmpl",
	}
	for path, name := range templateByPath {
		var text strings.Builder
		if err := parsed.ExecuteTemplate(&text, name, all); err != nil {
			return nil, err
		}
		files[path] = text.String()
	}
	// The README's template produces only the table. Put that table between the marker lines of the existing README.
	before, rest, _ := strings.Cut(readme, readmeStart)
	_, after, found := strings.Cut(rest, readmeEnd)
	if !found {
		return nil, fmt.Errorf("%s must have the lines %q and %q around its table of figures", readmeFile, readmeStart, readmeEnd)
	}
	// In the README, links to sections must point into the performance page.
	table := strings.ReplaceAll(files[readmeFile], "](#", "]("+pageFile+"#")
	files[readmeFile] = before + readmeStart + "\n" + table + "\n" + readmeEnd + after
	return files, nil
}

// templateFuncs returns the functions that the templates can call. For example, the template below compares a result with a target (a
// "budget") of 700, and shows 0 decimal places. It may produce the two table cells "1,371 | 700, **missed**".
//
//	{{value "scale.build_ms" | atMost 700 0}}
func templateFuncs(all results) template.FuncMap {
	return template.FuncMap{
		"value":       all.value,
		"has":         all.has,
		"version":     all.version,
		"bars":        all.bars,
		"digits":      formatNumber,
		"rough":       roughly,
		"toTwentieth": func(ratio float64) string { return formatNumber(2, math.Round(ratio*20)/20) },
		"divide":      func(a, b float64) float64 { return a / b },
		"distance":    func(a, b float64) float64 { return math.Abs(a - b) },
		"min":         math.Min,
		"max":         math.Max,
		"named":       all.byName,
		"inCell":      strings.NewReplacer("|", `\|`).Replace, // escapes text for a cell of a Markdown table
		"atMost":      atMost,
		"atLeast":     atLeast,
	}
}

func atMost(budget float64, digits int, value float64) string {
	return valueAndBudgetCells(value, budget, digits, value-budget)
}

func atLeast(budget float64, digits int, value float64) string {
	return valueAndBudgetCells(value, budget, digits, budget-value)
}

func valueAndBudgetCells(value, budget float64, digits int, shortfall float64) string {
	valueText := formatNumber(digits, value)
	budgetText := formatNumber(digits, budget)
	if shortfall > 0 {
		if valueText == budgetText { // Add a digit, so that the difference is visible.
			valueText = formatNumber(digits+1, value)
		}
		budgetText += ", **missed**"
	}
	return valueText + " | " + budgetText
}

// roughly keeps two significant digits, because a second run changes the third.
func roughly(value float64) string {
	if value <= 0 || math.IsNaN(value) {
		return formatNumber(0, value)
	}
	lastDigit := math.Floor(math.Log10(value)) - 1
	unit := math.Pow(10, lastDigit)
	return formatNumber(int(max(0, -lastDigit)), math.Round(value/unit)*unit)
}

func formatNumber(digits int, value float64) string {
	if math.IsNaN(value) {
		return notMeasured
	}
	if value < 0 {
		return "−" + formatNumber(digits, -value)
	}
	text := strconv.FormatFloat(value, 'f', digits, 64)
	whole, _, _ := strings.Cut(text, ".")
	for i := len(whole) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
