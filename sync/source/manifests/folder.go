package manifests

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
	"headgate/sync/source/folderwatch"
)

// folder is a folder of manifest files, with the objects that were last read from them. If a file becomes unreadable, invalid or empty,
// its previous objects stay in service, but those that grant access admit nobody.
type folder struct {
	path             string
	prefix           string // is put before file names in messages; "" if there is only one folder
	everRead         bool   // at least one scan has succeeded
	files            map[string]*file
	sorted           []*file         // the same files, by name
	deleted          []*file         // the files that the last scan has removed
	fault            *snapshot.Fault // why the last scan failed, for the snapshot; otherwise nil
	unreadableReason string          // the same as a sentence that names the folder, for the log and Health; otherwise ""
	diskIdentity     identityOnDisk  // detects that the folder was replaced
	// suspicion says why deletions in the last scan may be accidental, for example because the folder is suddenly empty. It is "" if there
	// is no such reason.
	suspicion     string
	lastGoodStore *lastGoodStore
	// misnamed warns about skipped files that were probably meant as manifests, such as "app.yaml.txt".
	misnamed []snapshot.Fault

	watch       *folderwatch.Watch // nil when the folder is read once
	checkWriter func(*os.File) writerState
	links       []string      // paths of the symbolic links that lead to files within the folder
	rescanAfter time.Duration // the delay after which the last scan should be repeated, or 0
	// trustsListedStamps lets a scan skip the files that the listing shows unchanged, without opening them. It is set only for a scan
	// after an event, because NFS checks its cached attributes only when a file is opened.
	trustsListedStamps bool
}

// file is one file and the objects that are served for it, which may be older than its content.
//
// A half-written file must not delete routes, for example during `helm template > app.yaml`. There are two cases:
//   - A program is known to be writing the file. The content is then ignored for now, and the previous objects stay in service.
//   - At startup, it can be unknown whether a recently modified file is complete. Its objects then take effect, but the previous
//     objects that are missing from it also stay in service for a grace period.
type file struct {
	path            string
	stamp           fileStamp // the size, times and inode at the last read; cleared to force another parse
	stampIsReliable bool      // the stamp is old enough that an equal stamp proves equal content
	content         []byte
	parsed

	beingWrittenSince time.Time       // since when another program has been writing the file, or zero
	keepMissingUntil  time.Time       // the end of the grace period for missing objects, or zero
	writeWarning      *snapshot.Fault // warns that the file is being written, or that its grace period is running; otherwise nil
}

type fileContent struct {
	unchanged bool // the stamp proves that the file is the same as before, so it was not read
	text      []byte
	stamp     fileStamp
	writer    writerState
}

type parsed struct {
	objects []*object
	drafts  []*draft
	faults  []snapshot.Fault
	ignored kindCount
	// wasEmptied is set if the objects are left over from before the file became empty.
	wasEmptied bool
}

// withUnknownContent returns what to serve while it is unknown what the file should hold. The new content may have revoked a user, so the
// file counts as one with a syntax error.
func (p parsed) withUnknownContent(faults ...snapshot.Fault) parsed {
	kept := (&parseResult{hasSyntaxError: true}).mergeWith(p)
	kept.wasEmptied = p.wasEmptied
	kept.faults = faults
	return kept
}

// fileStamp is the metadata by which a change of a file is detected. It includes the ctime, which touch(1) cannot set back.
type fileStamp struct {
	device, inode uint64
	size          int64
	ctime, mtime  time.Time
}

func (f *folder) scan(now time.Time) {
	f.suspicion = ""
	f.rescanAfter = 0
	f.deleted = nil
	err := f.scanFiles(now)
	f.sortFiles()
	if err == nil {
		f.everRead = true
		f.fault = nil
		f.unreadableReason = ""
		return
	}
	why := f.explainScanError(err)
	if f.everRead {
		why += "; what it last held is still served"
	}
	f.fault = &snapshot.Fault{Origin: f.path, Message: "the folder " + why}
	f.unreadableReason = "the folder " + f.path + " " + why
	f.suspicion = "the folder " + f.path + " cannot be read"
}

// identityOnDisk distinguishes a folder from another one of the same path.
type identityOnDisk struct{ device, inode uint64 }

// detectLostMount marks the scan as suspicious if the folder was replaced or is empty, because a missing mount looks like that.
func (f *folder) detectLostMount(root *os.Root, names map[string]bool) {
	info, err := root.Stat(".")
	if err != nil {
		return // This check is only a precaution, and the scan itself has succeeded.
	}
	if sys, ok := info.Sys().(*syscall.Stat_t); ok {
		current := identityOnDisk{uint64(sys.Dev), sys.Ino} // Dev is narrower on some architectures
		if f.everRead && current != f.diskIdentity {
			f.suspicion = "the folder " + f.path + " is another one than before"
		}
		f.diskIdentity = current
	}
	if len(names) == 0 {
		f.suspicion = "the folder " + f.path + " is empty"
	}
}

func (f *folder) explainScanError(err error) string {
	info, statErr := os.Stat(f.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "does not exist: create it, or correct manifests (--manifests)"
	case statErr == nil && !info.IsDir(): // os.OpenRoot has no sentinel error for this case.
		return "is not a folder: name the folder that holds the files in manifests (--manifests)"
	case errors.Is(err, errTooManyFiles):
		return fmt.Sprintf("holds more than %d files: spread them over several", maxFiles)
	}
	return fmt.Sprintf("cannot be read (%v): make it readable for headgate", withoutPath(err))
}

func (f *folder) scanFiles(now time.Time) error {
	root, err := os.OpenRoot(f.path)
	if err != nil {
		return err
	}
	defer root.Close()
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return err
	}
	names := map[string]bool{}
	f.links, f.misnamed = nil, nil
	for _, entry := range entries {
		if entry.IsDir() {
			continue
		}
		if !isManifest(entry.Name()) {
			f.warnIfMisnamed(entry.Name())
			continue
		}
		if len(names) == maxFiles {
			return errTooManyFiles
		}
		names[entry.Name()] = true
		if !f.isListedUnchanged(entry) {
			f.refreshFile(root, entry.Name(), now)
		}
		if entry.Type()&fs.ModeSymlink == 0 {
			continue
		}
		if info, err := root.Stat(entry.Name()); err == nil && info.Mode().IsRegular() {
			f.links = append(f.links, filepath.Join(f.path, entry.Name()))
		}
	}
	f.detectLostMount(root, names)
	for name, state := range f.files {
		if !names[name] {
			f.deleted = append(f.deleted, state)
			delete(f.files, name)
		}
	}
	return nil
}

func (f *folder) isListedUnchanged(entry fs.DirEntry) bool {
	state := f.files[entry.Name()]
	if !f.trustsListedStamps || state == nil || !state.stampIsReliable || !state.keepMissingUntil.IsZero() {
		return false
	}
	info, err := entry.Info() // For a symbolic link, this is not the target's stamp, so the link is opened.
	return err == nil && stampOf(info) == state.stamp
}

// Windows editors produce names such as APP.YAML or app.yaml.txt.
func (f *folder) warnIfMisnamed(name string) {
	intendedName := strings.TrimSuffix(strings.ToLower(name), ".txt")
	if isManifest(intendedName) && len(f.misnamed) < maxFiles {
		f.misnamed = append(f.misnamed, snapshot.Fault{Origin: f.origin(name), Warning: true,
			Message: "the file is not read: give it a name that ends in .yaml, .yml or .json, in lower case"})
	}
}

func isManifest(name string) bool {
	if strings.HasPrefix(name, ".") {
		return false
	}
	switch filepath.Ext(name) {
	case ".yaml", ".yml", ".json":
		return true
	}
	return false
}

func (f *folder) refreshFile(root *os.Root, name string, now time.Time) {
	path := filepath.Join(f.path, name)
	state := f.files[name]
	isNew := state == nil
	if isNew {
		state = &file{path: path}
		f.files[name] = state
	}
	// If the grace period for missing objects is over, clear the stamp. The file is then parsed again, which drops those objects.
	hasGracePeriod := !state.keepMissingUntil.IsZero()
	if hasGracePeriod && !now.Before(state.keepMissingUntil) {
		state.stamp = fileStamp{}
		state.stampIsReliable = false
	}
	readStartedAt := time.Now()
	read, err := f.readFile(root, name, state)
	switch {
	case err != nil && !isNew && hasVanished(root, name):
		f.scheduleScan(debounceDelay) // An editor may be replacing the file. The next scan finds it again, or finds it deleted.
	case err != nil:
		if isNew {
			state.parsed = f.lastGoodStore.restore(path, f.origin(name))
		}
		fault := snapshot.Fault{Origin: f.origin(name), Message: whyUnreadable(err)}
		if len(state.objects) > 0 {
			fault.Message += "; its last good version is still served, " + admitsNobody
			fault.KeepsLastGood = true
		}
		*state = file{path: path, parsed: state.withUnknownContent(fault)} // Without a stamp, the file is read again next time.
	case read.unchanged:
	case f.isBeingWritten(path, state, read):
		if isNew {
			state.parsed = f.lastGoodStore.restore(path, f.origin(name))
		}
		f.postpone(name, state, read, now)
	default:
		f.applyContent(name, state, read, now)
		// File timestamps are coarse. If the file has only just changed, a second write could leave it with the same stamp.
		state.stampIsReliable = readStartedAt.Sub(read.stamp.ctime) > time.Second
	}
	if !state.keepMissingUntil.IsZero() {
		f.scheduleScan(max(debounceDelay, state.keepMissingUntil.Sub(now)))
	}
}

func hasVanished(root *os.Root, name string) bool {
	_, err := root.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}

func (f *folder) applyContent(name string, state *file, read fileContent, now time.Time) {
	path := state.path
	hadGracePeriod := !state.keepMissingUntil.IsZero()
	if hadGracePeriod && read.stamp == state.stamp {
		return // The file is unchanged, and its grace period is still running. At the end of that period, refreshFile clears state.stamp.
	}
	hasStamp := state.stamp != fileStamp{}
	hasObjects := len(state.objects)+len(state.drafts) > 0
	hasEarlierVersion := hasStamp || state.content != nil || hasObjects // This process has read or restored the file before.
	// After a grace period, even the same content must be parsed again, to drop the objects that were kept.
	canSkipParsing := hasStamp && bytes.Equal(state.content, read.text) && !hadGracePeriod
	// Record the new content, and keep the previous objects for now. This also ends any grace period, and clears writeWarning.
	*state = file{path: path, stamp: read.stamp, content: read.text, parsed: state.parsed}
	if canSkipParsing {
		return
	}
	result := parse(f.origin(name), read.text)
	// The watch cannot see a program that opened the file before headgate started. So in the first scan, a recently written file may be
	// incomplete. Without a watch there is no later scan, so the file is taken as it is.
	isFirstOfSeveralScans := !f.everRead && f.watch != nil
	mayBeIncomplete := isFirstOfSeveralScans && mayHaveEarlierWriter(read, now)
	// result.invalid lists only the invalid objects whose kind and name are readable. The other two fields cover the rest.
	hasInvalidObjects := len(result.invalid) > 0 || result.hasUnnamedObject || len(result.namesOfUnknownKind) > 0
	isEmpty := result.isEmpty() && !hasCommentedOutObject(read.text)
	needsPreviousObjects := isEmpty || mayBeIncomplete || result.hasSyntaxError || hasInvalidObjects
	// After a restart, the previous objects exist only in the saved copy.
	if needsPreviousObjects && !hasEarlierVersion {
		state.parsed = f.lastGoodStore.restore(path, f.origin(name))
	}
	// A failed command leaves its output file empty. Without the file's protected paths, a broader public path would get their requests.
	// But a generated file is also empty once its last user is revoked. A syntax error has the right effect in both cases.
	if isEmpty && len(state.objects)+len(state.drafts) > 0 {
		state.parsed = state.withUnknownContent(snapshot.Fault{Origin: f.origin(name), KeepsLastGood: true, Message: emptiedMessage})
		state.wasEmptied = true
		return
	}
	if mayBeIncomplete {
		f.keepMissingObjects(name, state, result)
	}
	state.parsed = result.mergeWith(state.parsed)
	f.lastGoodStore.enqueue(path, result)
}

const (
	admitsNobody   = "but its credentials, policies and grants admit nobody"
	emptiedMessage = "the file has become empty, so its last good version is still served, " + admitsNobody +
		": write it again, or delete it to remove its objects"
)

// commentedOutKind matches the field in block style, in flow style and in JSON.
var commentedOutKind = lazyregexp.New(`(?m)^[ \t]*#[ \t#-]*(?:\{(?:.*,)?[ \t]*)?"?kind"?:`)

// hasCommentedOutObject distinguishes objects that somebody has turned off on purpose from the mere header of a generated file.
func hasCommentedOutObject(content []byte) bool {
	text, _ := textfile.Decode(content) // The caller has parsed the content without an error.
	return commentedOutKind.Match(text)
}

func (f *file) appendFaults(faults []snapshot.Fault) []snapshot.Fault {
	faults = append(faults, f.faults...)
	if f.writeWarning != nil {
		faults = append(faults, *f.writeWarning)
	}
	return faults
}

func (f *folder) origin(name string) string { return filepath.Join(f.prefix, name) }

func (f *folder) sortFiles() {
	if hasSameNames := len(f.deleted) == 0 && len(f.sorted) == len(f.files); hasSameNames {
		return
	}
	f.sorted = make([]*file, 0, len(f.files))
	for _, name := range slices.Sorted(maps.Keys(f.files)) {
		f.sorted = append(f.sorted, f.files[name])
	}
}

func (f *folder) readFile(root *os.Root, name string, state *file) (fileContent, error) {
	// Without O_NONBLOCK, the open of a FIFO would wait for a writer.
	opened, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return fileContent{}, err
	}
	defer opened.Close()
	info, err := opened.Stat()
	if err != nil {
		return fileContent{}, err
	}
	if !info.Mode().IsRegular() {
		return fileContent{}, errNotRegular
	}
	if info.Size() > MaxFileBytes {
		return fileContent{}, errTooLarge
	}
	current := stampOf(info)
	if state.stampIsReliable && current == state.stamp {
		return fileContent{unchanged: true, stamp: current}, nil
	}
	text, err := io.ReadAll(io.LimitReader(opened, MaxFileBytes+1))
	if err != nil {
		return fileContent{}, err
	}
	if len(text) > MaxFileBytes {
		return fileContent{}, errTooLarge
	}
	// The text is kept for a long time, so drop the spare capacity of the read buffer.
	return fileContent{text: bytes.Clone(text), stamp: current, writer: f.checkWriter(opened)}, nil
}

func stampOf(info fs.FileInfo) fileStamp {
	s := fileStamp{size: info.Size(), mtime: info.ModTime()}
	if sys, ok := info.Sys().(*syscall.Stat_t); ok {
		s.device, s.inode = uint64(sys.Dev), sys.Ino // Dev is narrower on some architectures
		s.ctime = folderwatch.ChangeTime(sys)
	}
	return s
}

var (
	errNotRegular   = errors.New("it is not a regular file")
	errTooLarge     = errors.New("it is too large")
	errTooManyFiles = errors.New("it holds too many files")
)

func whyUnreadable(err error) string {
	switch {
	case errors.Is(err, errTooLarge):
		return fmt.Sprintf("the file is larger than %d MiB: split it", MaxFileBytes>>20)
	case errors.Is(err, errNotRegular):
		return "this is neither a regular file nor a link to one: remove it or give it another ending"
	case errors.Is(err, fs.ErrNotExist):
		return "the symbolic link leads nowhere: remove it, or correct its target"
	case strings.Contains(err.Error(), "escapes from parent"):
		// os.Root has no sentinel error for this case.
		return "the symbolic link leads out of the folder, and is not followed: copy the file into the folder"
	}
	return fmt.Sprintf("the file cannot be read (%v): make it readable for headgate", withoutPath(err))
}

// withoutPath strips the operation and the path from an error, because the fault already names the file.
func withoutPath(err error) error {
	if path, ok := errors.AsType[*fs.PathError](err); ok {
		return path.Err
	}
	return err
}
