// Package backup collects the files that an edge host needs into an archive, and restores such an archive on the same host or on
// another member of the group (docs/operations/configuration-and-backup.md). It is the logic behind `headgate backup` and `headgate
// restore`.
//
// Both commands run as root, but some of the folders belong to the daemon's unprivileged user. All access to files therefore goes
// through [tree], which does not follow that user's symbolic links.
package backup

import (
	"archive/tar"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"headgate/ops/setup"
)

const (
	// indexName is the first file in the tar archive. The other files are stored under their absolute paths without the leading slash, so
	// plain tar can extract them too.
	indexName = "headgate-backup.json"
	// formatVersion identifies the archive's layout. It must be raised whenever an older release could not restore an archive correctly.
	formatVersion = 1
	// MaxBytes limits the total size of the files, because restore validates the whole archive in memory.
	MaxBytes = 1 << 30
)

// Archive is a backup in memory. Everything but the content of the files is stored as JSON in the archive's index.
type Archive struct {
	Format  int       `json:"format"`
	Version string    `json:"version"` // the headgate release that wrote the archive
	Created time.Time `json:"created"`

	// Hostname is the operating system's name for the host. Member is its name in the high-availability group, which gossip.host may
	// override.
	Hostname string `json:"hostname"`
	Member   string `json:"member"`
	// Interfaces lists the host's own addresses, without the shared virtual IPs.
	Interfaces []setup.Interface `json:"interfaces"`

	ConfigFile string `json:"configFile"`
	// Entries are sorted by path, so a folder comes before its content.
	Entries []Entry `json:"entries"`
	// Requirements are files that the host needs, but that the archive does not hold.
	Requirements []Requirement `json:"requirements"`
	// Warnings describe what was wrong with the host when the backup was made.
	Warnings []string `json:"warnings"`
}

// Kind says how restore treats an entry.
type Kind string

// The kinds of entries.
const (
	// File is restored with its content.
	File Kind = "file"
	// SystemFile is a file that the distribution may also provide, such as the bundle of CAs. An existing one stays.
	SystemFile Kind = "systemFile"
	// Log is a log file. It is created empty if it is missing, because nginx may lack the permission to create it.
	Log Kind = "log"
	// Folder is restored with its owner and mode.
	Folder Kind = "folder"
	// Parent is a folder above other entries, such as /etc. An existing one keeps its owner and mode.
	Parent Kind = "parent"
)

// Entry is a file or folder in an archive.
type Entry struct {
	Path     string      `json:"path"`
	Kind     Kind        `json:"kind"`
	Owner    Owner       `json:"owner"`
	Mode     fs.FileMode `json:"mode"` // permissions; a folder may also have the setgid and sticky bits
	Modified time.Time   `json:"modified"`
	SHA256   string      `json:"sha256,omitempty"`
	Content  []byte      `json:"-"`
}

// Requirement is a program, module or folder that the administrator must install on a new host.
type Requirement struct {
	Path     string `json:"path"` // absolute, or the name of a program in $PATH
	NeededBy string `json:"neededBy"`
}

func (e Entry) isFolder() bool { return e.Kind == Folder || e.Kind == Parent }

func checksum(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

func (a *Archive) FileCount() int {
	count := 0
	for _, e := range a.Entries {
		if !e.isFolder() {
			count++
		}
	}
	return count
}

func (a *Archive) Write(w io.Writer) error {
	text, err := json.MarshalIndent(a, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the index: %w", err)
	}
	index := Entry{Path: "/" + indexName, Kind: File, Mode: 0o600, Modified: a.Created, Content: text}
	return writeTar(w, append([]Entry{index}, a.Entries...))
}

func writeTar(w io.Writer, entries []Entry) error {
	compressed := gzip.NewWriter(w)
	out := tar.NewWriter(compressed)
	for _, e := range entries {
		header := &tar.Header{
			Typeflag: tar.TypeReg, Name: e.Path[1:], Size: int64(len(e.Content)), Mode: int64(unixMode(e.Mode)), ModTime: e.Modified,
			Uname: e.Owner.User, Gname: e.Owner.Group, Uid: e.Owner.UID, Gid: e.Owner.GID,
		}
		if e.isFolder() {
			header.Typeflag = tar.TypeDir
			header.Name += "/"
		}
		err := out.WriteHeader(header)
		if err == nil {
			_, err = out.Write(e.Content)
		}
		if err != nil {
			return fmt.Errorf("archive %s: %w", e.Path, err)
		}
	}
	return errors.Join(out.Close(), compressed.Close())
}

// Read reads a whole archive and validates it: it must have exactly the files and folders that its index lists, with their checksums.
func Read(r io.Reader) (*Archive, error) {
	compressed, err := gzip.NewReader(r)
	if err != nil {
		return nil, fmt.Errorf("it is not a tar.gz file (%w); if you have encrypted it, decrypt it first", err)
	}
	stream := io.LimitReader(compressed, 2*MaxBytes) // leaves room for the index and tar's headers
	in := tar.NewReader(stream)
	a, err := readIndex(in)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(a.validate(), a.readContents(in)); err != nil {
		return nil, fmt.Errorf("it is damaged or was edited: %w; use another backup", err)
	}
	// gzip verifies its own checksum, which also covers the index, only at the end of the stream.
	if _, err := io.Copy(io.Discard, stream); err != nil {
		return nil, fmt.Errorf("it is damaged: %w; use another backup", err)
	}
	return a, nil
}

func readIndex(in *tar.Reader) (*Archive, error) {
	header, err := in.Next()
	if err != nil || header.Name != indexName {
		return nil, fmt.Errorf("it does not begin with %s, so it is not from 'headgate backup'; extract it with tar instead", indexName)
	}
	a := &Archive{}
	if err := json.NewDecoder(in).Decode(a); err != nil {
		return nil, fmt.Errorf("it is damaged: %s: %w; use another backup", indexName, err)
	}
	if a.Format != formatVersion {
		return nil, fmt.Errorf("it has format %d, which this release cannot read; install headgate %s or newer", a.Format, a.Version)
	}
	return a, nil
}

func (a *Archive) validate() error {
	kindByPath := map[string]Kind{"/": Parent}
	for _, e := range a.Entries {
		allowedMode := fs.ModePerm
		if e.isFolder() {
			allowedMode = folderModeBits
		}
		parentKind := kindByPath[filepath.Dir(e.Path)]
		// Nothing may be restored below /dev, /proc or /sys. A Parent is allowed, because /dev is the parent of /dev/shm, and a restore leaves an
		// existing Parent unchanged.
		writesKernelPath := isKernelPath(e.Path) && e.Kind != Parent
		isFile := e.Kind == File || e.Kind == SystemFile || e.Kind == Log
		isCleanAbsolutePath := filepath.IsAbs(e.Path) && filepath.Clean(e.Path) == e.Path
		switch {
		case !isCleanAbsolutePath || writesKernelPath:
			return fmt.Errorf("the path %q is not allowed", e.Path)
		case kindByPath[e.Path] != "":
			return fmt.Errorf("%q is listed twice", e.Path)
		case parentKind != Folder && parentKind != Parent:
			return fmt.Errorf("the folder of %q is not listed", e.Path)
		case !e.isFolder() && !isFile:
			return fmt.Errorf("%q has the unknown kind %q", e.Path, e.Kind)
		case e.Mode&^allowedMode != 0:
			return fmt.Errorf("%q has the mode %s, which is not allowed", e.Path, e.Mode)
		}
		kindByPath[e.Path] = e.Kind
	}
	if kindByPath[a.ConfigFile] != File {
		return fmt.Errorf("the configuration file %q is missing", a.ConfigFile)
	}
	return nil
}

// The archive must have the entries in the order of the index.
func (a *Archive) readContents(in *tar.Reader) error {
	for i := range a.Entries {
		e := &a.Entries[i]
		header, err := in.Next()
		if err != nil {
			return fmt.Errorf("%q is missing: %w", e.Path, err)
		}
		wantedType := byte(tar.TypeReg)
		if e.isFolder() {
			wantedType = tar.TypeDir
		}
		pathInTar := "/" + strings.TrimSuffix(header.Name, "/")
		if pathInTar != e.Path || header.Typeflag != wantedType || header.Size > MaxBytes {
			return fmt.Errorf("the archive has the entry %q where its index lists the %s %q", header.Name, e.Kind, e.Path)
		}
		e.Content, err = io.ReadAll(in)
		if err != nil {
			return fmt.Errorf("read %q: %w", e.Path, err)
		}
		if !e.isFolder() && checksum(e.Content) != e.SHA256 {
			return fmt.Errorf("%q has a wrong checksum", e.Path)
		}
	}
	if _, err := in.Next(); !errors.Is(err, io.EOF) {
		return errors.New("it has extra data after the last file that its index lists")
	}
	return nil
}

func isAtOrBelow(path string, folders ...string) bool {
	for _, folder := range folders {
		if path == folder || strings.HasPrefix(path, folder+"/") {
			return true
		}
	}
	return false
}

func isKernelPath(path string) bool {
	return isAtOrBelow(path, "/dev", "/proc", "/sys") && !isAtOrBelow(path, "/dev/shm")
}
