// Package keepalived translates a keepalived.conf (keepalived.conf(5) of version 2.2.7) into the sections gossip and vip of
// headgate.yaml, and reports everything that has no counterpart or behaves differently. It reads no file and runs no script:
// `headgate migrate keepalived` passes it the text, and optionally a reader for included files. Every value is parsed into a type,
// so no text of the file reaches the result verbatim.
package keepalived

import (
	"errors"
	"fmt"
	"net/netip"

	"headgate/config"
)

// Source is one file.
type Source struct {
	Name string // as messages show it
	Text []byte
}

// Options control reading. The zero value follows no include and has no configuration id.
type Options struct {
	// ID is the configuration ID that selects conditional lines (those that begin with @), like keepalived's option -i. "" matches no ID.
	ID string
	// Include returns the files that match the pattern of an include statement in the file `from`. If it is nil, includes are reported
	// but not followed.
	Include func(from, pattern string) ([]Source, error)
	// Peers lists host addresses in addition to the unicast peers in the file. It may include this host.
	Peers []netip.Addr
}

// Result is the translation of a file.
type Result struct {
	// Config is the default configuration with the imported sections; Config.Check accepts it.
	Config config.Config
	// Text is the YAML of the sections gossip and vip. It is deterministic.
	Text []byte
	// Findings are sorted by line. Findings about the whole file come last.
	Findings []Finding
}

// ErrNothing reports that no vrrp_instance became a VIP; Result.Findings say why.
var ErrNothing = errors.New("the file has no vrrp_instance with an address that headgate can use as a VIP")

// Import translates a file. It returns a *SyntaxError if the file is not a valid keepalived.conf, and ErrNothing if it defines no
// usable VIP.
func Import(main Source, o Options) (Result, error) {
	r := newReader(o)
	const includeDepth = 0
	if err := r.readFile(main, includeDepth); err != nil {
		return Result{}, err
	}
	block, err := parse(r.lines)
	if err != nil {
		return Result{}, err
	}
	t := newTranslator(&r.findings, o.Peers)
	t.translateFile(block)
	c := t.buildConfig()
	result := Result{Config: c, Findings: r.findings.sorted()}
	if len(c.VIP.Groups) == 0 {
		return result, ErrNothing
	}
	if err := c.Check(); err != nil {
		return Result{}, fmt.Errorf("the translation of %s is invalid: %w", main.Name, err)
	}
	result.Text = renderYAML(c, t.origins)
	return result, nil
}
