// Package geoip turns the administrator's GeoIP database into a table of sorted ranges, which the proxy's workers map and search. They never
// open the database itself, so it may be replaced in any way, and the last good table outlasts a bad one. The daemon runs it.
package geoip

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"headgate/internal/statefile"
	"headgate/sync/source/folderwatch"
)

// rescanPeriod is for changes that cause no event.
const rescanPeriod = time.Minute

// Config names the files.
type Config struct {
	// Database is "" if there is none. Table is written.
	Database, Table string
	Log             *slog.Logger
}

// Keeper keeps the table current.
type Keeper struct {
	config Config
	ready  atomic.Bool
	fault  atomic.Pointer[error]
	read   os.FileInfo // of the database that the table was last made from
}

// Open brings the table up to date. Without a database it removes the table.
func Open(c Config) *Keeper {
	k := &Keeper{config: c}
	if c.Database == "" {
		if err := statefile.Remove(c.Table); err != nil {
			c.Log.Warn("the table of countries cannot be removed", "err", err)
		}
		return k
	}
	if k.refresh(); !k.Ready() {
		last, _ := os.ReadFile(c.Table) // without it there is no table, which is checked next
		k.ready.Store(intact(last))
	}
	return k
}

// Ready reports whether there is a table. Once it is true, it stays true.
func (k *Keeper) Ready() bool { return k.ready.Load() }

// Fault says why the present database cannot be used, or is nil.
func (k *Keeper) Fault() error {
	if fault := k.fault.Load(); fault != nil {
		return *fault
	}
	return nil
}

// Run follows the database until ctx ends. It calls appeared when Ready becomes true.
func (k *Keeper) Run(ctx context.Context, appeared func()) {
	if k.config.Database == "" {
		return
	}
	watch := folderwatch.Start(folderwatch.Config{Quiet: 200 * time.Millisecond, MaxWait: 10 * time.Second, Logger: k.config.Log})
	defer watch.Close()
	for {
		watch.Follow([]string{k.config.Database})
		was := k.Ready()
		if k.refresh(); !was && k.Ready() {
			appeared()
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(rescanPeriod):
		case <-watch.Changed():
			if !watch.Settle(ctx) {
				return
			}
		}
	}
}

func (k *Keeper) refresh() {
	err := k.convert()
	if before := k.Fault(); err != nil && (before == nil || before.Error() != err.Error()) {
		k.config.Log.Warn("the GeoIP database cannot be used: the last good one stays in use, if there was one", "err", err)
	}
	k.fault.Store(&err)
}

func (k *Keeper) convert() error {
	path := k.config.Database
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if k.read != nil && os.SameFile(info, k.read) && info.Size() == k.read.Size() && info.ModTime().Equal(k.read.ModTime()) {
		return nil
	}
	table, err := Read(path)
	if err != nil {
		return err
	}
	if err := statefile.WriteExact(k.config.Table, table, 0o644); err != nil {
		return err
	}
	k.read = info
	k.ready.Store(true)
	k.config.Log.Info("GeoIP database read", "file", path)
	return nil
}

// Read makes the table of a database.
func Read(path string) (table []byte, err error) {
	// Not mapped: the process would get SIGBUS when the file is overwritten.
	database, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if table, err = flatten(database); err != nil {
		return nil, fmt.Errorf("%s is not a database of countries in the MMDB format: %w", path, err)
	}
	return table, nil
}
