package assemble

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
)

// The workers write the bindings of sessionAffinity: ClientIP during requests, so they keep them in memory, in Paths.ProxyDir. A copy in
// Paths.Bodies carries them over a reboot. Both folders belong to the workers, so os.Root confines their symlinks.
const (
	bindingsFolder   = "bindings"
	bindingsFile     = bindingsFolder + "/all.clients"
	maxBindingsBytes = 18 << 20
)

// RestoreBindings copies the saved bindings into the runtime directory, unless the workers have had a folder for them since the boot.
// Call it before nginx starts or reloads. The zero Account leaves the files to this process's user.
func RestoreBindings(p Paths, worker Account) error {
	runtime, err := os.OpenRoot(p.ProxyDir)
	if err != nil {
		return fmt.Errorf("restore the bindings of sessionAffinity: %w", err)
	}
	err = runtime.Mkdir(bindingsFolder, 0o700)
	if err == nil {
		err = copyBindings(p.Bodies, p.ProxyDir)
	}
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if worker.User != "" {
		err = errors.Join(err, chownSavedState(p.ProxyDir, worker))
	}
	if err = errors.Join(err, runtime.Close()); err != nil {
		return fmt.Errorf("restore the bindings of sessionAffinity: %w", err)
	}
	return nil
}

// SaveBindings copies the bindings to the disk. nginx may still run, because a slot that changes during the copy only moves one client.
func SaveBindings(p Paths) error {
	err := copyBindings(p.ProxyDir, p.Bodies)
	if errors.Is(err, fs.ErrNotExist) {
		err = removeExpiredBindings(p)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("save the bindings of sessionAffinity: %w", err)
	}
	return nil
}

// removeExpiredBindings leaves the saved copy alone if it was never restored.
func removeExpiredBindings(p Paths) error {
	if _, err := os.Lstat(p.ProxyDir + "/" + bindingsFolder); err != nil {
		return err
	}
	disk, err := os.OpenRoot(p.Bodies)
	if err != nil {
		return err
	}
	if _, err = disk.Lstat(bindingsFile); err == nil { // Even a removal that fails waits for a stalled disk.
		err = disk.Remove(bindingsFile)
	}
	return errors.Join(err, disk.Close())
}

func copyBindings(fromFolder, toFolder string) error {
	from, err := os.OpenRoot(fromFolder)
	if err != nil {
		return err
	}
	// O_NONBLOCK keeps a named pipe in the file's place from blocking.
	source, err := from.OpenFile(bindingsFile, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return errors.Join(err, from.Close())
	}
	info, err := source.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%s is not a regular file: remove it", source.Name())
	}
	if err == nil {
		err = writeBindings(toFolder, io.LimitReader(source, maxBindingsBytes))
	}
	return errors.Join(err, source.Close(), from.Close())
}

func writeBindings(folder string, bindings io.Reader) error {
	root, err := os.OpenRoot(folder)
	if err != nil {
		return err
	}
	const temporary = bindingsFolder + "/new" // Without a dot, the workers do not take it for a file of theirs.
	_ = root.Remove(temporary)                // If a leftover stays, the creation below reports it.
	var file *os.File
	if err = root.MkdirAll(bindingsFolder, 0o700); err == nil {
		file, err = root.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	}
	if err != nil {
		return errors.Join(err, root.Close())
	}
	_, err = io.Copy(file, bindings)
	if err = errors.Join(err, file.Sync(), file.Close()); err == nil {
		err = root.Rename(temporary, bindingsFile)
	}
	return errors.Join(err, root.Close())
}
