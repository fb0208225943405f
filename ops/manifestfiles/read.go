package manifestfiles

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"headgate/internal/boundedfile"
	"headgate/sync/source/manifests"
)

// Stdin is the name of standard input in messages.
const Stdin = "stdin"

// maxNamedBytes leaves room for the output of `kubectl get -A` in a very large cluster.
const maxNamedBytes = 256 << 20

// Input is what the paths on a command line lead to.
type Input struct {
	Files          []File
	SkippedFiles   []*SkippedFileError
	SkippedFolders []SkippedFolder
}

// File is a file with its content.
type File struct {
	Name    string
	Content []byte
	// FoundIn is the path in which a search has found the file. It is "" if the user has named the file.
	FoundIn string
}

// SkippedFileError says why a file that was found in a folder is not read.
type SkippedFileError struct{ Path, Reason string }

func (e *SkippedFileError) Error() string { return e.Path + " is skipped, because " + e.Reason }

// Read reads files, folders, and "-" for standard input. A file that several paths lead to is read once.
func Read(stdin io.Reader, paths []string) (Input, error) {
	var in Input
	seen := map[string]bool{}
	for _, path := range paths {
		names, skipped, err := list(path)
		if err != nil {
			return Input{}, err
		}
		in.SkippedFolders = append(in.SkippedFolders, skipped...)
		for _, name := range names {
			if seen[name] {
				continue
			}
			seen[name] = true
			var file File
			if slices.ContainsFunc(paths, func(path string) bool { return filepath.Clean(path) == name }) {
				file, err = ReadNamed(stdin, name)
			} else {
				file = File{Name: name, FoundIn: path}
				file.Content, err = ReadFound(name)
			}
			switch skipped, isSkipped := errors.AsType[*SkippedFileError](err); {
			case isSkipped:
				in.SkippedFiles = append(in.SkippedFiles, skipped)
			case err != nil:
				return Input{}, err
			default:
				in.Files = append(in.Files, file)
			}
		}
	}
	return in, nil
}

// ReadNamed reads a file or a pipe that the user has named, or standard input for "-".
func ReadNamed(stdin io.Reader, name string) (File, error) {
	if name == "-" {
		content, err := boundedfile.ReadAll("standard input", stdin, maxNamedBytes)
		return File{Name: Stdin, Content: content}, err
	}
	content, err := boundedfile.Read(name, maxNamedBytes)
	return File{Name: name, Content: content}, err
}

// ReadFound reads a file that the user has not named. It returns a *SkippedFileError for one that the daemon would skip in a served folder.
func ReadFound(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		if _, linkErr := os.Readlink(path); linkErr == nil && !errors.Is(err, fs.ErrPermission) {
			return nil, &SkippedFileError{path, "it is a symbolic link that leads nowhere; correct or remove it"}
		}
		return nil, err
	}
	if !info.Mode().IsRegular() { // Opening a pipe would wait for a writer.
		return nil, &SkippedFileError{path, "it is not a regular file; to read a pipe, name it on the command line"}
	}
	content, err := boundedfile.Read(path, manifests.MaxFileBytes)
	if _, isTooLarge := errors.AsType[*boundedfile.TooLargeError](err); isTooLarge {
		return nil, &SkippedFileError{
			path, fmt.Sprintf("it is larger than %d MiB; split it, or name it on the command line", manifests.MaxFileBytes>>20),
		}
	}
	return content, err
}
