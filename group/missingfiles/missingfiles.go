// Package missingfiles finds the installed files that a new host lacks: plugins, nginx directives and the country database.
//
// A new host asks the other hosts once which files they have, and expects to get the same. Only names travel between hosts, because code
// and directives must come from root. Files that are added or removed later are not expected: the administrator changes one host after
// the other, and that must not make a host give up its addresses. group/drift reports such differences.
package missingfiles

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"headgate/group"
	"headgate/internal/statefile"
	"headgate/internal/tick"
)

const (
	// For eagerTime after its start, a new host asks at eagerInterval, so that it has the answer before it takes an address.
	eagerTime     = time.Minute
	eagerInterval = 250 * time.Millisecond
	interval      = 5 * time.Second
	askTimeout    = 2 * time.Second
	// maxListBytes keeps an answer within one message.
	maxListBytes = 24 << 10
)

// Config connects a Checker. All fields are required.
type Config struct {
	// File keeps the expectation over a restart.
	File string
	// IsNew is true at the first start of a host that belongs to a group.
	IsNew   bool
	Channel group.Channel
	// Installed returns the names of this host's files, such as "plugin tenant.lua". known is false while the daemon is starting.
	Installed func() (names []string, known bool)
	Log       *slog.Logger
}

// expectation is the content of Config.File. The file exists only while the host has something to ask or to get.
type expectation struct {
	// Unasked is true until another host has listed its files.
	Unasked bool `json:"unasked,omitempty"`
	// Files are those of the other hosts that this host has not had yet, sorted.
	Files []string `json:"files,omitempty"`
}

func (e expectation) met() bool { return !e.Unasked && len(e.Files) == 0 }

// Checker is the part of one host. Its methods may be called from any goroutine.
type Checker struct {
	cfg Config

	mu       sync.Mutex // guards expected, and orders the writes of the file
	expected expectation
}

// New reads nothing before Start.
func New(c Config) *Checker { return &Checker{cfg: c} }

// Start reads the expectation of an earlier run. A new host stores at once that it has to ask, because it will not be new after a restart.
func (c *Checker) Start(context.Context) error {
	stored, err := statefile.Load(c.cfg.File, statefile.JSON[expectation])
	if err != nil {
		c.cfg.Log.Warn("the list of files that this host lacks is lost", "err", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expected = stored
	if c.cfg.IsNew && stored.met() {
		c.store(expectation{Unasked: true})
	}
	return nil
}

// Run asks the other hosts for as long as this host lacks something. It returns when ctx ends.
func (c *Checker) Run(ctx context.Context) error {
	for started := time.Now(); !c.current().met(); {
		pause := interval
		if c.current().Unasked && time.Since(started) < eagerTime {
			pause = eagerInterval
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(pause):
			c.check(ctx)
		}
	}
	<-ctx.Done()
	return nil
}

// CatchUp asks the other hosts now, so that `headgate status --wait` does not pass a host just before it learns what it lacks.
func (c *Checker) CatchUp(ctx context.Context) error {
	if !c.current().met() {
		c.check(ctx)
	}
	return nil
}

// Unasked reports that this host is new, and that no other host has listed its files yet.
func (c *Checker) Unasked() bool { return c.current().Unasked }

// Lacks returns the expected files that are not installed, sorted.
func (c *Checker) Lacks() []string {
	expected := c.current().Files
	if len(expected) == 0 {
		return nil
	}
	installed, known := c.cfg.Installed()
	if !known {
		return nil
	}
	return without(expected, installed)
}

func (c *Checker) current() expectation {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.expected
}

func (c *Checker) check(ctx context.Context) {
	theirs, answered, silent := c.askMembers(ctx)
	installed, _ := c.cfg.Installed() // while they are not known, nothing is crossed off
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.expected
	switch {
	case answered == 0:
	case next.Unasked:
		next = expectation{Files: theirs}
	case silent == 0:
		gone := without(next.Files, theirs) // the administrator has removed these from all other hosts
		next.Files = without(next.Files, gone)
	}
	next.Files = without(next.Files, installed)
	if next.Unasked != c.expected.Unasked || !slices.Equal(next.Files, c.expected.Files) {
		c.store(next)
	}
}

// store replaces the expectation, even if the disk is full. c.mu is held.
func (c *Checker) store(next expectation) {
	c.expected = next
	var err error
	if next.met() {
		err = statefile.Remove(c.cfg.File)
	} else {
		err = statefile.Save(c.cfg.File, next, 0o640)
	}
	if err != nil {
		c.cfg.Log.Warn("the list of files that this host lacks is not saved", "err", err)
	}
}

func without(names, unwanted []string) (rest []string) {
	for _, name := range names {
		if !slices.Contains(unwanted, name) {
			rest = append(rest, name)
		}
	}
	return rest
}

type question struct{}

type answer struct {
	Files []string `json:"files"`
}

// askMembers returns the files that any other host has, sorted, and counts the hosts that have and have not answered.
func (c *Checker) askMembers(ctx context.Context) (files []string, answered, silent int) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	// The hosts cannot be listed until the VIP process runs. No host has responded then, so Run tries again.
	results, _ := group.CallAll(ctx, c.cfg.Channel, group.NewCall[answer](c.cfg.Channel, question{}))
	for _, result := range results {
		// A host of release 0.3 cannot list its files. Waiting for its upgrade would make a rolling change look like a lack.
		if result.Err != nil && !result.Unsupported() {
			silent++
			continue
		}
		answered++
		files = append(files, result.Response.Files...)
	}
	slices.Sort(files)
	return slices.Compact(files), answered, silent
}

// Handler tells a new host the names of this host's files.
func (c *Checker) Handler() http.Handler {
	return group.Handler(func(context.Context, group.Message[question]) (a group.Message[answer]) {
		installed, known := c.cfg.Installed()
		if !known {
			a.Error = "it has not read its source yet"
			return a
		}
		bytes := 0
		for _, name := range installed {
			if bytes += len(name) + len(`"",`); bytes <= maxListBytes {
				a.Head.Files = append(a.Head.Files, name)
			}
		}
		return a
	})
}
