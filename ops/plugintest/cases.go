// Package plugintest implements `headgate plugin`. It writes a starter Lua plugin, and tests plugins by sending real requests through
// a temporary gateway. The test cases are in a YAML file next to the plugin, whose format is described in docs/operations/plugins.md.
package plugintest

import (
	_ "embed"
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

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/boundedfile"
	"headgate/internal/yamldoc"
	"headgate/sync/source/pluginfile"
)

//go:embed template/plugin.lua
var templatePlugin []byte

//go:embed template/plugin.test.yaml
var templateCases []byte

// CasesPath returns the path of a plugin's test cases, for example "tenant.test.yaml" for "tenant.lua".
func CasesPath(path string) string {
	return strings.TrimSuffix(path, pluginfile.Extension) + ".test.yaml"
}

// WriteTemplate writes a plugin and its cases, unless one of the files exists.
func WriteTemplate(path string) error {
	for _, name := range []string{path, CasesPath(path)} {
		if _, err := os.Lstat(name); err == nil {
			return fmt.Errorf("%s exists already: choose another name, or remove it", name)
		}
	}
	return errors.Join(os.WriteFile(path, templatePlugin, 0o644), os.WriteFile(CasesPath(path), templateCases, 0o644))
}

// Suite is a plugin with its cases.
type Suite struct {
	plugin *snapshot.Plugin
	cases  []*testCase
}

type testCase struct {
	Name     string                       `json:"name"`
	Config   map[string]any               `json:"config"`   // the plugin's options, as in an EdgePolicy
	Optional bool                         `json:"optional"` // let the request continue if the plugin fails (fail open)
	Secrets  map[string]map[string]string `json:"secrets"`  // the data of each Kubernetes Secret, by name
	Claims   map[string]any               `json:"claims"`   // if set, the client is authenticated with these JWT claims
	Request  request                      `json:"request"`
	Repeat   int                          `json:"repeat"` // how often to send the request; the last response is checked
	// Backend and Service are the responses of two stub servers: the route's backend, and an external service that the plugin can call.
	Backend response `json:"backend"`
	Service response `json:"service"`
	Expect  struct {
		expected           // the response that the client gets
		Backend  *expected `json:"backend"` // the request that the backend gets
		Service  *expected `json:"service"` // the request that the external service gets
		Log      string    `json:"log"`     // part of a line that the plugin must log
		Problem  string    `json:"problem"` // part of the error with which Config must be rejected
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

func (r request) hostHeader() string {
	for name, value := range r.Headers {
		if strings.EqualFold(name, "Host") {
			return value
		}
	}
	return ""
}

func hostnameOf(hostHeader string) string {
	name, _, _ := strings.Cut(hostHeader, ":")
	return strings.ToLower(name)
}

type response struct {
	Status  int               `json:"status"`
	Headers map[string]string `json:"headers"`
	Body    string            `json:"body"`
}

// expected describes an expected request or response. Unset fields are not compared.
type expected struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	Status int    `json:"status"`
	// In Headers, the value "" means that the header must be absent.
	Headers  map[string]string `json:"headers"`
	Body     *string           `json:"body"`
	Contains string            `json:"contains"`
}

// message is a request or response that was recorded during a test.
type message struct {
	method, path, body string
	status             int
	header             http.Header
}

// Read reads a plugin and its test cases. If the plugin itself is invalid, the error is a *pluginfile.Error.
func Read(path string) (*Suite, error) {
	name, isLua := strings.CutSuffix(filepath.Base(path), pluginfile.Extension)
	if !isLua {
		return nil, fmt.Errorf("%s is not a plugin: name a file that ends in .lua", path)
	}
	const maxBytes = 16 << 20
	text, err := boundedfile.Read(path, maxBytes)
	if err != nil {
		return nil, err
	}
	plugin, parseErr := pluginfile.Parse(name, path, text)
	if parseErr != nil {
		return nil, parseErr
	}
	s := &Suite{plugin: plugin}
	if text, err = boundedfile.Read(CasesPath(path), maxBytes); err != nil {
		return nil, fmt.Errorf("%w; 'headgate plugin new' writes an example of such a file", err)
	}
	if text, err = yamldoc.ToJSON(text); err == nil {
		err = yaml.UnmarshalStrict(text, &s.cases)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", CasesPath(path), err)
	}
	if len(s.cases) == 0 || slices.ContainsFunc(s.cases, func(c *testCase) bool { return c == nil || !c.valid() }) {
		return nil, fmt.Errorf("%s: write a list of cases, each with a name; a path begins with /, and a status is from 200 to 599",
			CasesPath(path))
	}
	for _, c := range s.cases {
		if host := c.Request.hostHeader(); host != "" {
			if _, err := model.ParseHostName(hostnameOf(host)); err != nil {
				return nil, fmt.Errorf("%s: case %q: request.headers.Host: %w", CasesPath(path), c.Name, err)
			}
		}
	}
	return s, nil
}

func (c *testCase) valid() bool {
	validStatus := func(r response) bool {
		inRange := r.Status >= 200 && r.Status <= 599
		return inRange || r.Status == 0 // 0 selects the default
	}
	validPath := c.Request.Path == "" || c.Request.Path[0] == '/'
	validResponses := validStatus(c.Backend) && validStatus(c.Service)
	return c.Name != "" && validPath && validResponses
}

// actual is nil if no request arrived.
func (e *expected) differences(label string, actual *message) (found []string) {
	if e == nil {
		return nil
	}
	if actual == nil {
		return []string{label + ": no request has come"}
	}
	// A field is skipped if want equals unset, which means that the test case has left the field out. Headers and the body pass nil as
	// unset, so that a case can expect them to be empty.
	compare := func(field string, got, want, unset any) {
		if want != unset && got != want {
			found = append(found, fmt.Sprintf("%s: %s is %#v, expected %#v", label, field, got, want))
		}
	}
	compare("method", actual.method, e.Method, "")
	compare("path", actual.path, e.Path, "")
	compare("status", actual.status, e.Status, 0)
	for _, name := range slices.Sorted(maps.Keys(e.Headers)) {
		compare(name, strings.Join(actual.header.Values(name), ", "), e.Headers[name], nil)
	}
	if e.Body != nil {
		compare("body", actual.body, *e.Body, nil)
	}
	if !strings.Contains(actual.body, e.Contains) {
		found = append(found, fmt.Sprintf("%s: body is %.500q, expected it to contain %q", label, actual.body, e.Contains))
	}
	return found
}
