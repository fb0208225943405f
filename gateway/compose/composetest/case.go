// Package composetest has test helpers for gateway/compose, and runs its golden cases. A case is a txtar archive. Its comment
// describes the scenario, in.yaml holds the Kubernetes objects, options.yaml holds optional settings, and the other files hold the
// expected output. The tests of gateway/compose compare the model and the problems; test/check/golden compares the output that other
// packages generate from the same model.
package composetest

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/txtar"
	"sigs.k8s.io/yaml"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
)

const defaultMaxBodyBytes = 1 << 20

// Now is the time at which every case is built.
func Now() time.Time { return time.Date(2026, time.July, 1, 12, 0, 0, 0, time.UTC) }

// Case is one golden file.
type Case struct {
	Name    string
	Options compose.Options
	// RegexErrors maps a regex to the compile error that the simulated proxy reports. All other regexes are valid.
	RegexErrors map[string]string
	// SkipRegexValidation simulates a proxy that has not validated the regexes yet.
	SkipRegexValidation bool
	Steps               []Step

	archive *txtar.Archive
}

// Step is one state of the Kubernetes objects in a case. All steps run through the same compose.Builder, so a later step can test
// what happens after a change, such as an edit that makes an Ingress invalid.
type Step struct {
	// Dir is the folder of the step's files in the archive: "" for the first step, and then "2/", "3/" and so on.
	Dir     string
	objects *objects
}

// optionsFile is the content of a case's options.yaml. RegexErrors and SkipRegexValidation are copied to the Case. The other fields stand
// for settings of headgate.yaml.
type optionsFile struct {
	TakeOver            bool              `json:"takeOver"`
	WatchWithoutClass   bool              `json:"watchWithoutClass"`
	NoSSLRedirect       bool              `json:"noSSLRedirect"`
	AllowLoopback       bool              `json:"allowLoopback"`
	MaxBodySize         *int64            `json:"maxBodySize"`
	AnnotationPrefix    string            `json:"annotationPrefix"`
	DefaultCertificate  string            `json:"defaultCertificate"`
	ServiceUpstream     bool              `json:"serviceUpstream"`
	RegexErrors         map[string]string `json:"verdicts"`
	AllowedHeaders      []string          `json:"allowedHeaders"`
	SkipRegexValidation bool              `json:"hold"`
	Listeners           []model.Listener  `json:"listeners"`
	ACME                claim.ACME        `json:"acme"`
}

// Load reads a case.
func Load(files fs.FS, name string) (*Case, error) {
	data, err := fs.ReadFile(files, name)
	if err != nil {
		return nil, fmt.Errorf("reading a golden case: %w", err)
	}
	c := &Case{Name: strings.TrimSuffix(filepath.Base(name), ".txtar"), archive: txtar.Parse(data)}
	var options optionsFile
	if err := yaml.UnmarshalStrict(c.File("options.yaml"), &options); err != nil {
		return nil, fmt.Errorf("reading options.yaml of %s: %w", name, err)
	}
	c.Options = options.composeOptions()
	c.RegexErrors = options.RegexErrors
	c.SkipRegexValidation = options.SkipRegexValidation
	for n := 1; ; n++ {
		dir := ""
		if n > 1 {
			dir = fmt.Sprintf("%d/", n)
		}
		text := c.File(dir + "in.yaml")
		if text == nil {
			break
		}
		o, err := parseObjects(text)
		if err != nil {
			return nil, fmt.Errorf("reading %sin.yaml of %s: %w", dir, name, err)
		}
		c.Steps = append(c.Steps, Step{Dir: dir, objects: o})
	}
	if len(c.Steps) == 0 {
		return nil, fmt.Errorf("golden case %s has no file in.yaml", name)
	}
	return c, nil
}

// Defaults returns the options of a case without options.yaml. They match an empty headgate.yaml.
func Defaults() compose.Options {
	var s optionsFile
	return s.composeOptions()
}

func (s *optionsFile) composeOptions() compose.Options {
	maxBody := int64(defaultMaxBodyBytes)
	if s.MaxBodySize != nil {
		maxBody = *s.MaxBodySize
	}
	return compose.Options{
		AllowedResponseHeaders: s.AllowedHeaders,
		Sources: []claim.Source{ingress.Source{
			IngressClass:      "headgate",
			ControllerNames:   []string{"headgate.io/ingress"},
			TakeOver:          s.TakeOver,
			WatchWithoutClass: s.WatchWithoutClass,
			AnnotationPrefix:  s.AnnotationPrefix,
			SSLRedirect:       !s.NoSSLRedirect,
			ACME:              s.ACME,
		}},
		ACME:                s.ACME,
		Listeners:           s.Listeners,
		AllowLoopback:       s.AllowLoopback,
		DefaultMaxBodyBytes: maxBody,
		Defaults:            compose.Defaults{ServiceUpstream: s.ServiceUpstream},
		Settings: model.Settings{
			WorkerConnections:     16384,
			StateMemoryBytes:      32 << 20,
			RedirectPort:          443,
			NoTLSRedirectPrefixes: []string{"/.well-known/acme-challenge"},
			HSTS:                  model.HSTS{Enabled: true, MaxAge: 365 * 24 * time.Hour, IncludeSubdomains: true},
			DefaultCertificate:    model.CertificateID(s.DefaultCertificate),
			RequestMetrics:        true,
		},
	}
}

// Run builds the steps in order with one Builder, and returns their results. If shuffle is not nil, it randomizes the order of the
// objects.
func (c *Case) Run(shuffle *rand.Rand) []*compose.Result {
	b := compose.New(c.Options)
	var results []*compose.Result
	for _, step := range c.Steps {
		s := step.objects.orderedSnapshot(shuffle)
		r := b.Build(s, Now())
		// Act as the daemon does: report which regexes the proxy can compile, and build again.
		if len(r.UnvalidatedRegexes) > 0 && !c.SkipRegexValidation {
			compileErrors := map[string]string{}
			for _, pattern := range r.UnvalidatedRegexes {
				compileErrors[pattern] = c.RegexErrors[pattern]
			}
			b.StoreRegexVerdicts(compileErrors)
			r = b.Build(s, Now())
		}
		results = append(results, r)
	}
	return results
}

// Snapshot parses objects from YAML in the format of in.yaml.
func Snapshot(text []byte) (*snapshot.Snapshot, error) {
	o, err := parseObjects(text)
	if err != nil {
		return nil, err
	}
	return o.orderedSnapshot(nil), nil
}

func (c *Case) File(name string) []byte {
	for _, f := range c.archive.Files {
		if f.Name == name {
			return f.Data
		}
	}
	return nil
}

func (c *Case) SetFile(name string, data []byte) {
	for i := range c.archive.Files {
		if c.archive.Files[i].Name == name {
			c.archive.Files[i].Data = data
			return
		}
	}
	dir, _ := filepath.Split(name)
	insertAt := len(c.archive.Files)
	for i, f := range slices.Backward(c.archive.Files) {
		if otherDir, _ := filepath.Split(f.Name); otherDir == dir {
			insertAt = i + 1
			break
		}
	}
	c.archive.Files = slices.Insert(c.archive.Files, insertAt, txtar.File{Name: name, Data: data})
}

func (c *Case) Bytes() []byte { return txtar.Format(c.archive) }
