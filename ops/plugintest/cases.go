// Package plugintest is `headgate plugin`: it writes a plugin to start from, and runs the cases beside a plugin as real requests through a
// gateway that exists only for them. docs/reference/plugins.md describes the cases.
package plugintest

import (
	_ "embed" // the template
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/sync/source/pluginfile"
)

//go:embed template/plugin.lua
var templatePlugin []byte

//go:embed template/plugin.test.yaml
var templateCases []byte

// CasesOf gives the file with the cases of a plugin's file.
func CasesOf(path string) string {
	return strings.TrimSuffix(path, pluginfile.Extension) + ".test.yaml"
}

// WriteTemplate writes a plugin and its cases, unless one of the files exists.
func WriteTemplate(path string) error {
	for _, name := range []string{path, CasesOf(path)} {
		if _, err := os.Lstat(name); err == nil {
			return fmt.Errorf("%s exists already: choose another name, or remove it", name)
		}
	}
	return errors.Join(os.WriteFile(path, templatePlugin, 0o644), os.WriteFile(CasesOf(path), templateCases, 0o644))
}

// Suite is a plugin with its cases.
type Suite struct {
	plugin *snapshot.Plugin
	cases  []*testCase
}

type testCase struct {
	Name     string                       `json:"name"`
	Config   map[string]any               `json:"config"`
	Optional bool                         `json:"optional"`
	Secrets  map[string]map[string]string `json:"secrets"`
	Claims   map[string]any               `json:"claims"`
	Request  request                      `json:"request"`
	Repeat   int                          `json:"repeat"`
	// Backend and Service are what those answer.
	Backend response `json:"backend"`
	Service response `json:"service"`
	Expect  struct {
		expected
		Backend *expected `json:"backend"`
		Service *expected `json:"service"`
		Log     string    `json:"log"`
		Problem string    `json:"problem"`
	} `json:"expect"`
}

type request struct {
	Method  string            `json:"method"`
	Path    string            `json:"path"`
	Headers map[string]string `json:"headers"`
	Body    string            `json:"body"`
	// Client is the client IP that the plugin sees.
	Client netip.Addr `json:"client"`
}

type response struct {
	Status  int               `json:"status"`
	Headers map[string]string `json:"headers"`
	Body    string            `json:"body"`
}

// expected describes a message. What is not written is not compared.
type expected struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	Status int    `json:"status"`
	// Headers has "" for those that must be absent.
	Headers  map[string]string `json:"headers"`
	Body     *string           `json:"body"`
	Contains string            `json:"contains"`
}

// message is a request or a response that was seen.
type message struct {
	method, path, body string
	status             int
	header             http.Header
}

// Read reads a plugin and its cases. A mistake in the plugin is a *pluginfile.Error.
func Read(path string) (*Suite, error) {
	name, is := strings.CutSuffix(filepath.Base(path), pluginfile.Extension)
	if !is {
		return nil, fmt.Errorf("%s is not a plugin: name a file that ends in .lua", path)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	plugin, mistake := pluginfile.Parse(name, path, text)
	if mistake != nil {
		return nil, mistake
	}
	s := &Suite{plugin: plugin}
	if text, err = os.ReadFile(CasesOf(path)); err != nil {
		return nil, fmt.Errorf("%w; 'headgate plugin new' writes an example of such a file", err)
	}
	if err := yaml.UnmarshalStrict(text, &s.cases); err != nil {
		return nil, fmt.Errorf("%s: %w", CasesOf(path), err)
	}
	if len(s.cases) == 0 || slices.ContainsFunc(s.cases, func(c *testCase) bool { return c == nil || !c.valid() }) {
		return nil, fmt.Errorf("%s: write a list of cases, each with a name; a path begins with /, and a status is from 200 to 599", CasesOf(path))
	}
	return s, nil
}

func (c *testCase) valid() bool {
	status := func(r response) bool { return r.Status == 0 || r.Status >= 200 && r.Status <= 599 }
	return c.Name != "" && (c.Request.Path == "" || c.Request.Path[0] == '/') && status(c.Backend) && status(c.Service)
}

// differences compares a message, which is nil if none came.
func (e *expected) differences(of string, m *message) (found []string) {
	if e == nil {
		return nil
	}
	if m == nil {
		return []string{of + ": no request has come"}
	}
	compare := func(what string, got, want, unset any) {
		if want != unset && got != want {
			found = append(found, fmt.Sprintf("%s: %s is %#v, expected %#v", of, what, got, want))
		}
	}
	compare("method", m.method, e.Method, "")
	compare("path", m.path, e.Path, "")
	compare("status", m.status, e.Status, 0)
	for _, name := range slices.Sorted(maps.Keys(e.Headers)) {
		compare(name, strings.Join(m.header.Values(name), ", "), e.Headers[name], nil)
	}
	if e.Body != nil {
		compare("body", m.body, *e.Body, nil)
	}
	if !strings.Contains(m.body, e.Contains) {
		found = append(found, fmt.Sprintf("%s: body is %.500q, expected it to contain %q", of, m.body, e.Contains))
	}
	return found
}
