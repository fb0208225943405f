// Package adminfile reads the files with which an administrator extends the proxy: plugins and nginx directives. Both can reach every
// TLS key, so only root may have written them, or the user who runs headgate by hand. Errors leave it to the caller to name the path.
package adminfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"
)

// List returns the sorted names in a folder that have a suffix. It leaves out hidden files, such as those of editors. A missing folder
// is empty.
func List(folder, suffix string) ([]string, error) {
	entries, err := os.ReadDir(folder)
	if err == nil {
		err = checkOwner(os.Stat(folder))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, explain(err)
	}
	var names []string
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), suffix) && !strings.HasPrefix(e.Name(), ".") {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// Read returns the start of a file, up to a number of bytes.
func Read(path string, limit int64) ([]byte, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) //nolint:gosec // the administrator's folder; a FIFO would wait for a writer
	if err != nil {
		return nil, explain(err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err == nil && !info.Mode().IsRegular() {
		return nil, errors.New("it is not a regular file")
	}
	if err := checkOwner(info, err); err != nil {
		return nil, explain(err)
	}
	text, err := io.ReadAll(io.LimitReader(file, limit))
	return text, explain(err)
}

func checkOwner(info fs.FileInfo, err error) error {
	if err != nil {
		return err
	}
	stat, known := info.Sys().(*syscall.Stat_t)
	if !known || info.Mode()&0o022 != 0 || !slices.Contains([]int{0, os.Geteuid()}, int(stat.Uid)) {
		return errors.New("users other than root may change it; run chown root and chmod go-w on it")
	}
	return nil
}

func explain(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return errors.New("permission denied; let the group headgate read it")
	}
	if inner, is := errors.AsType[*fs.PathError](err); is {
		return inner.Err
	}
	return err
}
