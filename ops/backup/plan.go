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

// Options describes how the host being restored differs from the host that was backed up. With the zero value, that is detected
// automatically.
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
	// Config is the configuration that the host will have.
	Config config.Config
	// Member is the name that the host will have in the group.
	Member string
	// FromPartner is true if the backup was made on another member of the group.
	FromPartner bool

	Steps []Step
	// Conflicts are the administrator's files that would be replaced. The caller must ask the administrator before replacing them.
	Conflicts []string
	// Changes are the differences between the configuration in the backup and the restored one.
	Changes []string
	// Todo lists the steps that the administrator must still do or check.
	Todo []string

	tree       tree // accesses files without following an unprivileged user's symbolic links
	configFile string
}

// Plan compares an archive with this host. It returns an error if anything stands in the way of a complete restore.
func (h Host) Plan(archive *Archive, o Options) (*Plan, error) {
	entries := slices.Clone(archive.Entries)
	configIndex := slices.IndexFunc(entries, func(e Entry) bool { return e.Path == archive.ConfigFile })
	configEntry := &entries[configIndex] // a pointer, so that the rewritten content below ends up in entries
	original, err := parseConfig(*configEntry)
	if err != nil {
		return nil, fmt.Errorf("this host refuses the configuration in the backup, which headgate %s made:\n%w", archive.Version, err)
	}
	// Rewrite the configuration for this host, which may have another member name, other addresses and other interfaces.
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

// planEntries adds the steps that restore the entries, and lists the files that the administrator should check afterwards.
func (p *Plan) planEntries(archive *Archive, entries []Entry, mentionsOldAddress func(text string) bool) error {
	state := stateFolderOf(p.Config) // classifies the files in stateDir, where the daemon keeps its data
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

// distinctErrors drops nil errors, and keeps only the first of several errors that wrap the same cause. For example, an unknown user who
// owns 100 files is reported once. An error that wraps no other error is always kept.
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
	// Load the file without overrides from flags (nil), and accept it even if it names no source of Kubernetes objects.
	c, err := config.DetectHost().Load(file, nil, config.SourceOptional)
	if err != nil {
		return c, errors.New(strings.ReplaceAll(err.Error(), file, e.Path))
	}
	return c, nil
}

func (p *Plan) addTodo(format string, args ...any) {
	p.Todo = append(p.Todo, fmt.Sprintf(format, args...))
}

// addStepFor adds the step for one entry, if the host does not have it already.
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
	// Three kinds of entries are only created if they are missing, and otherwise stay as they are: logs, parent folders such as /etc, and
	// system files. A system file is one that the Linux distribution may also provide, such as the bundle of CAs.
	if e.Kind == SystemFile && !bytes.Equal(existing.Content, e.Content) {
		p.addTodo("check %s: it differs from the backup, and stays because a package may own it", e.Path)
	}
	return nil
}

// withLocalOwner returns the entry with the IDs that its user and group names have on this host.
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

// planUpdate adds a step if the existing file or folder differs from the backup.
func (p *Plan) planUpdate(archived, existing Entry) error {
	wanted, err := withLocalOwner(archived)
	if err != nil {
		return err
	}
	ownerDiffers := existing.Owner.UID != wanted.Owner.UID || existing.Owner.GID != wanted.Owner.GID
	switch {
	case !bytes.Equal(existing.Content, wanted.Content):
		p.Steps = append(p.Steps, Step{Action: Replace, Entry: wanted, existing: existing})
		// Replacing a file is a conflict, about which the administrator is asked. There are two exceptions: state files, and a configuration file
		// that still has no settings, as the package installs it.
		isPackagedConfig := wanted.Path == p.configFile && setup.HasNoSettings(existing.Content)
		if !isPackagedConfig && !isAtOrBelow(wanted.Path, p.Config.StateDir) {
			p.Conflicts = append(p.Conflicts, wanted.Path)
		}
	case ownerDiffers || existing.Mode != wanted.Mode:
		p.Steps = append(p.Steps, Step{Action: FixPermissions, Entry: wanted})
	}
	return nil
}

// readExisting returns the file or folder that this host has at an entry's path. The content of a log is not read.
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

// planLeftovers handles the files that this host has and the backup lacks. State files are removed: an old gossip.keyring, for example,
// would override the restored key. The administrator's plugins, directives and manifests stay, and are reported.
func (p *Plan) planLeftovers(h Host, entries []Entry) error {
	inBackup := map[string]bool{}
	for _, e := range entries {
		inBackup[e.Path] = true
	}
	// List this host's files with the collector that also makes backups.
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

// listRemainingWork adds the manual steps to p.Todo, such as installing a program that the configuration needs and this host lacks.
func (p *Plan) listRemainingWork(a *Archive) {
	for _, r := range a.Requirements {
		var err error
		if filepath.IsAbs(r.Path) {
			_, err = os.Stat(filepath.Join(string(p.tree), r.Path)) // p.tree is the root folder, which is "/" except in tests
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
