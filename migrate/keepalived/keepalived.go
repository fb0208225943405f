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
	// ID is what lines that begin with @ are compared to, as keepalived's -i; "" fits none.
	ID string
	// Include gives the files that a pattern in the file from names, in their order. Nil: includes are reported, not followed.
	Include func(from, pattern string) ([]Source, error)
	// Peers are the addresses of the hosts, this one among them, beside those that the file names.
	Peers []netip.Addr
}

// Result is the translation of a file.
type Result struct {
	// Config is the default configuration with the imported sections; Config.Check accepts it.
	Config config.Config
	// Text is the same as YAML: the sections gossip and vip. Equal inputs give equal bytes.
	Text []byte
	// Findings are in the order of their first lines; those about the whole file come last.
	Findings []Finding
}

// ErrNothing reports that no vrrp_instance became a VIP; Result.Findings say why.
var ErrNothing = errors.New("no vrrp_instance with an address that headgate can share")

// Import translates a file. The error is a *SyntaxError for a file that cannot be read as keepalived's, or ErrNothing.
func Import(main Source, o Options) (Result, error) {
	r := newReader(o)
	if err := r.file(main, 0); err != nil {
		return Result{}, err
	}
	block, err := parse(r.lines)
	if err != nil {
		return Result{}, err
	}
	t := newTranslator(&r.findings, o.Peers)
	t.file(block)
	c := t.config()
	result := Result{Config: c, Findings: r.findings.sorted()}
	if len(c.VIP.Groups) == 0 {
		return result, ErrNothing
	}
	if err := c.Check(); err != nil {
		return Result{}, fmt.Errorf("the translation of %s is invalid: %w", main.Name, err)
	}
	result.Text = text(c, t.origins)
	return result, nil
}
