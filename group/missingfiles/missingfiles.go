// Package missingfiles finds the installed files that a new host lacks: plugins, nginx directives and the country database.
//
// When a host joins a group of edge hosts, it asks the other hosts which files they have, and expects the administrator to install the same
// files. Only the names travel between hosts, because only root may install code and nginx directives.
//
// A host with missing files leaves the virtual IPs to the other hosts. So the list is fixed when the host joins, and a file that appears on
// another host later does not count as missing. Otherwise, installing a new plugin on the first host would make all other hosts give up
// their virtual IPs.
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
	// A new host polls at fastPollInterval during its first fastPollPeriod, so that it has the list before it takes a virtual IP.
	fastPollPeriod   = time.Minute
	fastPollInterval = 250 * time.Millisecond
	pollInterval     = 5 * time.Second
	requestTimeout   = 2 * time.Second
	// maxListBytes limits the list of names, so that a response fits into one message.
	maxListBytes = 24 << 10
)

// Config holds the settings and dependencies of a Checker. All fields are required.
type Config struct {
	File string
	// IsNew is true at the first start of a host that belongs to a group.
	IsNew   bool
	Channel group.Channel
	// Installed returns the names of this host's files, such as "plugin tenant.lua". known is false while the daemon is starting.
	Installed func() (names []string, known bool)
	Log       *slog.Logger
}

// expectation is the content of Config.File. The file exists only while the host waits for the list or for a file on it.
type expectation struct {
	// AwaitsList is true until another host has listed its files.
	AwaitsList bool `json:"unasked,omitempty"`
	// Files are the sorted names of the files that other hosts have and that were never installed on this host.
	Files []string `json:"files,omitempty"`
}

func (e expectation) isMet() bool { return !e.AwaitsList && len(e.Files) == 0 }

// Checker tracks the files that the local host is missing. It is safe for concurrent use.
type Checker struct {
	cfg   Config
	saver statefile.Saver

	mu       sync.Mutex // guards expected, and orders the writes of the file
	expected expectation
}

// New returns a Checker. The state file is not read until Start.
func New(c Config) *Checker {
	checker := &Checker{cfg: c}
	checker.saver.OnFailure = func(err error) { c.Log.Warn("the list of files that this host lacks is not saved", "err", err) }
	return checker
}

// Start loads the state file. On a new host, it immediately records in that file that the list is still needed. Otherwise a restart would
// lose this fact, because IsNew is then false.
func (c *Checker) Start(context.Context) error {
	stored, err := statefile.Load(c.cfg.File, statefile.JSON[expectation])
	if err != nil {
		c.cfg.Log.Warn("the list of files that this host lacks is lost", "err", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expected = stored
	hasNoState := stored.isMet() // An expectation that is met is never saved.
	if c.cfg.IsNew && hasNoState {
		c.store(expectation{AwaitsList: true})
	}
	return nil
}

func (c *Checker) Run(ctx context.Context) error {
	defer c.saver.Start(ctx)()
	started := time.Now()
	for !c.current().isMet() {
		pause := pollInterval
		if c.current().AwaitsList && time.Since(started) < fastPollPeriod {
			pause = fastPollInterval
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(pause):
			c.refresh(ctx)
		}
	}
	<-ctx.Done()
	return nil
}

// CatchUp polls the other hosts immediately. Otherwise `headgate status --wait` could report success just before the host learns that
// files are missing.
func (c *Checker) CatchUp(ctx context.Context) error {
	if !c.current().isMet() {
		c.refresh(ctx)
	}
	return nil
}

func (c *Checker) AwaitsFileList() bool { return c.current().AwaitsList }

func (c *Checker) Missing() []string {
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

// refresh fetches the file lists of the other hosts and updates the expectation. The first response sets the expected files. From then on,
// the expected files only get fewer: when they are installed here, or removed from all other hosts.
func (c *Checker) refresh(ctx context.Context) {
	peerFiles, respondedCount, failedCount := c.fetchPeerFiles(ctx)
	installed, _ := c.cfg.Installed() // empty while the daemon is starting, so all files stay expected
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.expected
	allResponded := respondedCount > 0 && failedCount == 0
	switch {
	case next.AwaitsList && respondedCount > 0:
		next = expectation{Files: peerFiles}
	case allResponded: // Only then is it certain that no other host has a file any more.
		removedEverywhere := without(next.Files, peerFiles)
		next.Files = without(next.Files, removedEverywhere)
	}
	next.Files = without(next.Files, installed)
	if next.AwaitsList != c.expected.AwaitsList || !slices.Equal(next.Files, c.expected.Files) {
		c.store(next)
	}
}

// store replaces the expectation in memory and on disk. The caller must hold c.mu.
func (c *Checker) store(next expectation) {
	c.expected = next
	c.saver.WriteNow(func() error {
		if next.isMet() {
			return statefile.Remove(c.cfg.File)
		}
		return statefile.Save(c.cfg.File, next, 0o640)
	})
}

func without(names, unwanted []string) (rest []string) {
	for _, name := range names {
		if !slices.Contains(unwanted, name) {
			rest = append(rest, name)
		}
	}
	return rest
}

type listRequest struct{}

type listResponse struct {
	Files []string `json:"files"`
}

func (c *Checker) fetchPeerFiles(ctx context.Context) (files []string, responded, failed int) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// CallAll fails until the VIP process, which tracks the group's members, is running. There are no results then, so Run retries.
	results, _ := group.CallAll(ctx, c.cfg.Channel, group.NewCall[listResponse](c.cfg.Channel, listRequest{}))
	for _, result := range results {
		if result.Err != nil {
			failed++
			continue
		}
		responded++
		files = append(files, result.Response.Files...)
	}
	slices.Sort(files)
	return slices.Compact(files), responded, failed
}

func (c *Checker) Handler() http.Handler {
	return group.Handler(func(context.Context, group.Message[listRequest]) (response group.Message[listResponse]) {
		installed, known := c.cfg.Installed()
		if !known {
			response.Error = "it has not read its source yet"
			return response
		}
		listBytes := 0
		for _, name := range installed {
			listBytes += len(name) + len(`"",`) // JSON adds quotes and a comma
			if listBytes <= maxListBytes {
				response.Head.Files = append(response.Head.Files, name)
			}
		}
		return response
	})
}
