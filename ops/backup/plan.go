package backup

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"headgate/config"
	"headgate/ops/setup"
)

// Options describes how the host being restored differs from the host that was backed up.
type Options struct {
	// SameHost means that this host replaces the backed-up host, even if it has another hostname.
	SameHost bool
	// Name is this host's member name in its high-availability group.
	Name string
	// Addresses replace the old host's addresses in the configuration.
	Addresses []netip.Addr
	// Interface replaces vip.interface, and interfaces that this host lacks.
	Interface string
}

// Action is what a restore does to one path.
type Action string

// The actions.
const (
	Create Action = "create"
	// Replace overwrites a file that has other content. The old file is saved first.
	Replace Action = "replace"
	// FixPermissions sets the owner and mode of a path whose content is right.
	FixPermissions Action = "correct"
	// Remove deletes a state file that the backup lacks, so that old and restored state do not mix. The file is saved first.
	Remove Action = "remove"
)

// Step is a change to one path.
type Step struct {
	Action   Action
	Entry    Entry
	existing Entry // the existing file, for Replace and Remove
}

// Plan is everything that a restore will do. Making a plan changes nothing.
type Plan struct {
	Config      config.Config
	Member      string
	FromPartner bool

	Steps []Step
	// Conflicts are the administrator's files that would be replaced. The caller must ask the administrator before replacing them.
	Conflicts []string
	// Changes are the differences between the configuration in the backup and the restored one.
	Changes []string
	Todo    []string

	tree       tree
	configFile string
}

// Plan compares an archive with this host.
func (h Host) Plan(archive *Archive, o Options) (*Plan, error) {
	entries := slices.Clone(archive.Entries)
	configIndex := slices.IndexFunc(entries, func(e Entry) bool { return e.Path == archive.ConfigFile })
	configEntry := &entries[configIndex]
	original, err := parseConfig(*configEntry)
	if err != nil {
		return nil, fmt.Errorf("this host refuses the configuration in the backup, which headgate %s made:\n%w", archive.Version, err)
	}
	configAdapter, err := newAdapter(h, archive, original, o)
	if err != nil {
		return nil, err
	}
	configEntry.Content, err = configAdapter.adapt(configEntry.Content)
	if err != nil {
		return nil, err
	}
	p := &Plan{
		Member: configAdapter.memberName, FromPartner: configAdapter.isPartner, Changes: configAdapter.changes, Todo: configAdapter.todo,
		tree: tree(h.Root), configFile: archive.ConfigFile,
	}
	p.Config, err = parseConfig(*configEntry)
	if err != nil {
		return nil, fmt.Errorf("the configuration is invalid for this host; check --name, --address and --interface:\n%w", err)
	}

	if err := p.planEntries(archive, entries, configAdapter.mentionsOldAddress); err != nil {
		return nil, err
	}
	if err := p.planLeftovers(h, entries); err != nil {
		return nil, err
	}
	p.listRemainingWork(archive)
	return p, nil
}

func (p *Plan) planEntries(archive *Archive, entries []Entry, mentionsOldAddress func(text string) bool) error {
	state := stateFolderOf(p.Config)
	var errs []error
	for _, e := range entries {
		// Some credentials, such as API tokens, belong to one host. A partner's must not become valid here.
		if p.FromPartner && state.isHostOnly(e.Path) {
			continue
		}
		// The administrator's own nginx directives are restored unchanged, so they may still contain an address of the old host.
		if isDirectiveFile(e, p.Config.Proxy.IncludeDir) && mentionsOldAddress(string(e.Content)) {
			p.addTodo("check %s: it has an address of %s", e.Path, archive.Member)
		}
		// `headgate apply` stores plugins in the state folder, which the daemon's unprivileged user can write. So the code may not be the
		// administrator's.
		if state.isAppliedPlugin(e) {
			p.addTodo("check the applied plugin %q with 'headgate get': the daemon's user could have changed it", filepath.Base(e.Path))
		}
		errs = append(errs, p.addStepFor(e))
	}
	return errors.Join(distinctErrors(errs)...)
}

// distinctErrors drops nil errors, and keeps only the first of several errors that wrap the same cause. An error that wraps no other error
// is always kept.
func distinctErrors(errs []error) []error {
	seen := map[string]bool{}
	return filter(errs, func(err error) bool {
		cause := errors.Unwrap(err)
		if cause == nil {
			return err != nil
		}
		isNew := !seen[cause.Error()]
		seen[cause.Error()] = true
		return isNew
	})
}

// parseConfig loads a configuration that is not on disk yet, through a private temporary copy.
func parseConfig(e Entry) (config.Config, error) {
	folder, err := os.MkdirTemp("", "headgate-restore-")
	if err != nil {
		return config.Config{}, err
	}
	defer func() { _ = os.RemoveAll(folder) }()
	file := filepath.Join(folder, filepath.Base(e.Path))
	if err := os.WriteFile(file, e.Content, 0o600); err != nil {
		return config.Config{}, err
	}
	c, err := config.DetectHost().Load(file, nil, config.SourceOptional)
	if err != nil {
		return c, errors.New(strings.ReplaceAll(err.Error(), file, e.Path))
	}
	return c, nil
}

func (p *Plan) addTodo(format string, args ...any) {
	p.Todo = append(p.Todo, fmt.Sprintf(format, args...))
}

func (p *Plan) addStepFor(e Entry) error {
	existing, err := p.readExisting(e)
	if errors.Is(err, os.ErrNotExist) {
		return p.planCreation(e)
	}
	if err != nil {
		return err
	}
	if existing.isFolder() != e.isFolder() {
		return fmt.Errorf("%s is a %s on this host, but not in the backup; move it away", e.Path, existing.Kind)
	}
	if e.Kind == File || e.Kind == Folder {
		return p.planUpdate(e, existing)
	}
	if e.Kind == SystemFile && !bytes.Equal(existing.Content, e.Content) {
		p.addTodo("check %s: it differs from the backup, but is not replaced, because a package may own it", e.Path)
	}
	return nil
}

func withLocalOwner(e Entry) (Entry, error) {
	owner, err := e.Owner.onThisHost()
	if err != nil {
		return Entry{}, fmt.Errorf("%s: %w", e.Path, err)
	}
	e.Owner = owner
	return e, nil
}

func (p *Plan) planCreation(archived Entry) error {
	e, err := withLocalOwner(archived)
	if err != nil {
		return err
	}
	p.Steps = append(p.Steps, Step{Action: Create, Entry: e})
	return nil
}

func (p *Plan) planUpdate(archived, existing Entry) error {
	wanted, err := withLocalOwner(archived)
	if err != nil {
		return err
	}
	ownerDiffers := existing.Owner.UID != wanted.Owner.UID || existing.Owner.GID != wanted.Owner.GID
	switch {
	case !bytes.Equal(existing.Content, wanted.Content):
		p.Steps = append(p.Steps, Step{Action: Replace, Entry: wanted, existing: existing})
		isPackagedConfig := wanted.Path == p.configFile && setup.HasNoSettings(existing.Content)
		if !isPackagedConfig && !isAtOrBelow(wanted.Path, p.Config.StateDir) {
			p.Conflicts = append(p.Conflicts, wanted.Path)
		}
	case ownerDiffers || existing.Mode != wanted.Mode:
		p.Steps = append(p.Steps, Step{Action: FixPermissions, Entry: wanted})
	}
	return nil
}

func (p *Plan) readExisting(e Entry) (Entry, error) {
	file, err := p.tree.open(e.Path)
	if err != nil {
		return Entry{}, err
	}
	defer func() { _ = file.Close() }()
	existing, err := statEntry(file, e.Path)
	if err == nil && !existing.isFolder() && e.Kind != Log {
		existing.Content, err = readContent(file, MaxBytes)
	}
	return existing, err
}

// State files that the backup lacks are removed: an old gossip.keyring, for example, would override the restored key. The administrator's
// plugins, directives and manifests stay, and are reported.
func (p *Plan) planLeftovers(h Host, entries []Entry) error {
	inBackup := map[string]bool{}
	for _, e := range entries {
		inBackup[e.Path] = true
	}
	hostFiles := newCollector(h, p.Config)
	for _, folder := range append([]string{p.Config.StateDir, p.Config.PluginDir, p.Config.Proxy.IncludeDir}, p.Config.Manifests...) {
		if folder != "" {
			hostFiles.addIfExists(fromWorkingDirectory(folder))
		}
	}
	for _, e := range hostFiles.sortedEntries() {
		if e.isFolder() || inBackup[e.Path] || hostFiles.state.isHostOnly(e.Path) { // this host keeps its own credentials
			continue
		}
		if isAtOrBelow(e.Path, p.Config.StateDir) {
			p.Steps = append(p.Steps, Step{Action: Remove, Entry: e, existing: e})
		} else {
			p.addTodo("check %s: it is not in the backup, and stays in use", e.Path)
		}
	}
	return errors.Join(hostFiles.errs...)
}

func (p *Plan) listRemainingWork(a *Archive) {
	for _, r := range a.Requirements {
		var err error
		if filepath.IsAbs(r.Path) {
			_, err = os.Stat(filepath.Join(string(p.tree), r.Path))
		} else {
			_, err = exec.LookPath(r.Path)
		}
		if err != nil {
			p.addTodo("install %s, which %s needs", r.Path, r.NeededBy)
		}
	}
	for _, warning := range a.Warnings {
		p.addTodo("the backup warned: %s", warning)
	}
	if slices.ContainsFunc(p.Steps, func(s Step) bool { return isAtOrBelow(s.Entry.Path, "/etc/systemd") }) {
		p.addTodo("run 'systemctl daemon-reload', because the backup has overrides for the units")
	}
	if p.FromPartner {
		p.addTodo("create the API tokens that this host needs: the tokens and the self-signed certificate of %s are not copied", a.Member)
	}
}
