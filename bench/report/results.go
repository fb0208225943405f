package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// result holds the measurements of one benchmark, as they are stored in results.json. The measured numbers are called "figures".
type result struct {
	Name    string `json:"name"`
	Command string `json:"command"`
	Origin  origin `json:"origin"`
	// Kept is set if the result was copied from an earlier run. The generated page says so.
	Kept bool `json:"kept,omitempty"`
	// Skipped is set if the benchmark did not run. The fields below are then empty.
	Skipped bool    `json:"skipped,omitempty"`
	Seconds float64 `json:"seconds"`
	// BusyPercent is the share of the machine's CPU time that other programs used just before the benchmark.
	BusyPercent float64 `json:"busyPercent"`
	// Versions is the text of the output line that begins with "versions". Figures is the JSON of the line that begins with "RESULT".
	Versions string         `json:"versions"`
	Figures  map[string]any `json:"figures"`
}

func (r *result) parse(output string) error {
	for line := range strings.Lines(output) {
		if versions, found := strings.CutPrefix(line, "versions "); found {
			r.Versions = strings.TrimSpace(versions)
		}
		if figures, found := strings.CutPrefix(line, "RESULT "); found {
			if err := json.Unmarshal([]byte(figures), &r.Figures); err != nil {
				return fmt.Errorf("read the RESULT line: %w", err)
			}
		}
	}
	for key, value := range r.Figures {
		if value == nil { // null marks a measurement that did not run.
			delete(r.Figures, key)
		}
	}
	if len(r.Figures) == 0 {
		return errors.New("the output has no RESULT line with figures")
	}
	return nil
}

// results holds all results of one run, in execution order. Its exported methods are used by the page templates.
type results []result

func (all results) Measured() results {
	return slices.DeleteFunc(slices.Clone(all), func(r result) bool { return r.Kept })
}

// selectForReuse returns the named results with Kept set, for reuse in a new run. They must come from the same type of machine.
func (all results) selectForReuse(names []string, current origin) (kept results, err error) {
	for _, name := range names {
		r, err := all.byName(name)
		if err != nil {
			return nil, fmt.Errorf("%w; remove it from KEEP", err)
		}
		if r.Origin.Machine != current.Machine {
			return nil, fmt.Errorf("%s was measured on another type of machine (%s); remove it from KEEP", name, r.Origin.Machine)
		}
		r.Kept = true
		kept = append(kept, r)
	}
	return kept, nil
}

func (all results) checkOrigins() error {
	measured := all.Measured()
	for _, r := range measured {
		if first := measured[0]; r.Origin != first.Origin {
			return fmt.Errorf("%s is from %s, but %s is from %s; run make bench-report again", r.Name, r.Origin, first.Name, first.Origin)
		}
	}
	return nil
}

func (all results) byName(name string) (result, error) {
	i := slices.IndexFunc(all, func(r result) bool { return r.Name == name })
	if i < 0 {
		return result{}, fmt.Errorf("there is no result of a benchmark %q", name)
	}
	return all[i], nil
}

// value returns the number at a path such as "vip.link_down.median_ms": a benchmark's name, followed by JSON keys or list indexes.
// It returns NaN if the benchmark was skipped, or if the path names an optional program that was not installed.
func (all results) value(path string) (float64, error) {
	pathElements := strings.Split(path, ".")
	r, err := all.byName(pathElements[0])
	if err != nil {
		return math.NaN(), err
	}
	if r.Skipped || r.lacksProgramIn(path) {
		return math.NaN(), nil
	}
	var node any = r.Figures
	for _, step := range pathElements[1:] {
		node = child(node, step)
	}
	number, ok := node.(float64)
	if !ok {
		return 0, fmt.Errorf("the results have no number at %s", path)
	}
	return number, nil
}

// has is false for a figure that was added to its benchmark after the stored result was measured.
func (all results) has(path string) bool {
	_, err := all.value(path)
	return err == nil
}

// lacksProgramIn reports whether a text mentions an optional program that was not installed. For example, that is true for
// "site.site_caddy.median" if the benchmark's figure "not_installed" lists "caddy".
func (r result) lacksProgramIn(text string) bool {
	missing, _ := r.Figures["not_installed"].([]any)
	return slices.ContainsFunc(missing, func(program any) bool { return strings.Contains(strings.ToLower(text), fmt.Sprint(program)) })
}

func child(node any, step string) any {
	switch node := node.(type) {
	case map[string]any:
		return node[step]
	case []any:
		if i, err := strconv.Atoi(step); err == nil && i >= 0 && i < len(node) {
			return node[i]
		}
	}
	return nil
}

// version returns the version of a program that a benchmark used. If it used several versions, position is the index of one of them.
func (all results) version(benchmark, program string, position int) (string, error) {
	r, err := all.byName(benchmark)
	if err != nil {
		return "", err
	}
	if r.Skipped || r.lacksProgramIn(program) {
		return "", nil
	}
	// The pattern captures the number in a text such as "nginx/1.26.3" or "HAProxy version 3.0.11".
	pattern := regexp.MustCompile("(?i)" + regexp.QuoteMeta(program) + `[ /a-z]+(\d+\.\d+\.\d+)`)
	found := pattern.FindAllStringSubmatch(r.Versions, -1)
	if position >= len(found) {
		return "", fmt.Errorf("the benchmark %s names too few versions of %s: %q", benchmark, program, r.Versions)
	}
	return found[position][1], nil
}

func (all results) Minutes() float64 {
	var seconds float64
	for _, r := range all.Measured() {
		seconds += r.Seconds
	}
	return seconds / 60
}

func (all results) Skipped() string { return all.names(func(r result) bool { return r.Skipped }) }

func (all results) Kept() string { return all.names(func(r result) bool { return r.Kept }) }

// Renewed names the measured benchmarks if they are fewer than the kept ones.
func (all results) Renewed() string {
	if 2*len(all.Measured()) >= len(all) {
		return ""
	}
	return all.names(func(r result) bool { return !r.Kept })
}

func (all results) names(wanted func(result) bool) string {
	var names []string
	for _, r := range all {
		if wanted(r) {
			names = append(names, r.Name)
		}
	}
	return strings.Join(names, ", ")
}

func readJSON(path string, into any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// writeJSON writes the file atomically, so that an interrupted run leaves no partial file.
func writeJSON(path string, value any) error {
	text, err := json.MarshalIndent(value, "", " ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	if err := os.WriteFile(path+".new", append(text, '\n'), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
