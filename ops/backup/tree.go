package backup

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// folderModeBits are the bits of a folder's mode that a backup keeps. For a file, it keeps only the permissions, and never setuid.
const folderModeBits = fs.ModePerm | fs.ModeSetgid | fs.ModeSticky

// maxLinks is the number of symbolic links that Linux follows in one path.
const maxLinks = 40

// tree accesses files by absolute paths below a root folder, which is "/" except in tests. It resolves a path one name at a time, and
// follows only the symbolic links that root or the calling user has made. Otherwise the daemon's user could replace
// /var/lib/headgate/acme with a link to /etc, and make root read or write there.
type tree string

type foreignLinkError struct {
	path     string
	uid, gid int
}

func (e *foreignLinkError) Error() string {
	return fmt.Sprintf("%s is a symbolic link of the user with ID %d, and root does not follow it; remove the link", e.path, e.uid)
}

var errSpecialFile = errors.New("it is neither a regular file nor a folder")

// Each round of the loop replaces one symbolic link in the path.
func (t tree) open(path string) (*os.File, error) {
	current := path
	for range maxLinks {
		file, nextPath, err := t.openUpToLink(current)
		if err != nil {
			return nil, &fs.PathError{Op: "open", Path: path, Err: err}
		}
		if file != nil {
			return file, nil
		}
		current = nextPath
	}
	return nil, &fs.PathError{Op: "open", Path: path, Err: unix.ELOOP}
}

// openUpToLink opens a path that has no symbolic link. At the first trusted link it stops, and returns the path with that link replaced.
func (t tree) openUpToLink(path string) (file *os.File, nextPath string, err error) {
	folderFD, err := unix.Open(string(t), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = unix.Close(folderFD) }()
	names := strings.Split(filepath.Clean(path)[1:], "/")
	if isRoot := names[0] == ""; isRoot {
		names[0] = "."
	}
	for i, name := range names {
		pathSoFar := "/" + filepath.Join(names[:i+1]...)
		target, err := trustedLinkTarget(folderFD, name, pathSoFar)
		if err != nil {
			return nil, "", err
		}
		if target != "" {
			return nil, filepath.Join(target, filepath.Join(names[i+1:]...)), nil
		}
		// A folder on the way is opened only as the starting point of the next step (O_PATH). The last name is opened for reading.
		// Somebody may have replaced the name since the check above. O_NOFOLLOW then rejects a link, and O_NONBLOCK and O_NOCTTY make
		// a FIFO or a terminal harmless.
		flags := unix.O_PATH | unix.O_DIRECTORY
		isLast := i == len(names)-1
		if isLast {
			flags = unix.O_RDONLY | unix.O_NONBLOCK | unix.O_NOCTTY
		}
		nextFD, err := unix.Openat(folderFD, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, "", err
		}
		if isLast {
			file = os.NewFile(uintptr(nextFD), path)
			break
		}
		_ = unix.Close(folderFD)
		folderFD = nextFD
	}
	return file, "", nil
}

// trustedLinkTarget returns the absolute target if a name in a folder is a link that may be followed, and "" if it is a regular file or
// a folder. Anything else is an error.
func trustedLinkTarget(folderFD int, name, path string) (string, error) {
	fd, err := unix.Openat(folderFD, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer func() { _ = unix.Close(fd) }()
	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return "", err
	}
	switch fileType := stat.Mode & unix.S_IFMT; {
	case fileType == unix.S_IFREG, fileType == unix.S_IFDIR:
		return "", nil
	case fileType != unix.S_IFLNK:
		return "", errSpecialFile
	case stat.Uid != 0 && int(stat.Uid) != os.Geteuid():
		return "", &foreignLinkError{path: path, uid: int(stat.Uid), gid: int(stat.Gid)}
	}
	buffer := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(fd, "", buffer) // the empty name reads the link that fd itself refers to
	if err != nil {
		return "", err
	}
	return absolute(string(buffer[:n]), filepath.Dir(path)), nil
}

func absolute(path, folder string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(folder, path)
}

func statEntry(file *os.File, path string) (Entry, error) {
	info, err := file.Stat()
	if err != nil {
		return Entry{}, err
	}
	e := Entry{Path: path, Kind: File, Owner: ownerOf(info), Mode: info.Mode().Perm(), Modified: info.ModTime()}
	switch {
	case info.IsDir():
		e.Kind = Folder
		e.Mode = info.Mode() & folderModeBits
	case !info.Mode().IsRegular():
		return Entry{}, &fs.PathError{Op: "read", Path: path, Err: errSpecialFile}
	}
	return e, nil
}

// The limit is what remains of MaxBytes, the limit for all files together, so the error names MaxBytes.
func readContent(file *os.File, limit int) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(file, int64(limit)+1))
	if err == nil && len(content) > limit {
		return nil, fmt.Errorf("adding %s takes the backup over the limit of %d MiB; move large files elsewhere", file.Name(), MaxBytes>>20)
	}
	return content, err
}

// inFolder opens the parent folder of path, and calls do with its file descriptor and the base name. It then syncs the folder, so that
// the change survives a power loss.
func (t tree) inFolder(path string, do func(folderFD int, name string) error) error {
	folder, err := t.open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if err := do(int(folder.Fd()), filepath.Base(path)); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return folder.Sync()
}

func (t tree) makeFolder(e Entry) error {
	err := t.inFolder(e.Path, func(parent int, name string) error { return unix.Mkdirat(parent, name, 0o700) })
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	folder, err := t.open(e.Path)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if found, err := statEntry(folder, e.Path); err != nil || !found.isFolder() {
		return fmt.Errorf("%s is not a folder", e.Path)
	}
	return setOwnerAndMode(folder, e)
}

func setOwnerAndMode(file *os.File, e Entry) error {
	if err := file.Chown(e.Owner.UID, e.Owner.GID); err != nil {
		return err
	}
	return file.Chmod(e.Mode)
}

func (t tree) stage(e Entry) (temporary string, err error) {
	temporary = ".restore-" + rand.Text()
	return temporary, t.inFolder(e.Path, func(folderFD int, _ string) error {
		fd, err := unix.Openat(folderFD, temporary, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return err
		}
		file := os.NewFile(uintptr(fd), e.Path)
		_, writeErr := file.Write(e.Content)
		ownerErr := setOwnerAndMode(file, e)
		modified := unix.NsecToTimeval(e.Modified.UnixNano())
		timesErr := unix.Futimes(fd, []unix.Timeval{modified, modified})
		err = errors.Join(writeErr, ownerErr, timesErr, file.Sync(), file.Close())
		if err != nil {
			_ = unix.Unlinkat(folderFD, temporary, 0) // the first error is the one to report
		}
		return err
	})
}

func (t tree) commit(path, temporary string) error {
	return t.inFolder(path, func(folderFD int, name string) error { return unix.Renameat(folderFD, temporary, folderFD, name) })
}

func (t tree) remove(path string) error {
	return t.inFolder(path, func(folderFD int, name string) error { return unix.Unlinkat(folderFD, name, 0) })
}

func unixMode(mode fs.FileMode) uint32 {
	bits := uint32(mode.Perm())
	if mode&fs.ModeSetgid != 0 {
		bits |= unix.S_ISGID
	}
	if mode&fs.ModeSticky != 0 {
		bits |= unix.S_ISVTX
	}
	return bits
}
