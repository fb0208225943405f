package lint

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"headgate/ops/manifestfiles"
)

// ReadFiles reads the manifests that the arguments of `headgate lint` name: files, folders, or "-" for standard input, which is the
// default. It returns a note for each file that it has skipped. Empty input is an error, so that `helm template | headgate lint` fails if
// helm fails. The files in servedFolders never count as Found, because the daemon reads each of them as a manifest.
func ReadFiles(stdin io.Reader, args, servedFolders []string) (files []File, notes []string, err error) {
	if len(args) == 0 {
		args = []string{"-"}
	}
	input, err := manifestfiles.Read(stdin, args)
	if err != nil {
		return nil, nil, err
	}
	for _, f := range input.Files {
		found := f.FoundIn != "" && !isAmong(f.FoundIn, servedFolders) && !isAmong(filepath.Dir(f.Name), servedFolders)
		files = append(files, File{Name: f.Name, Content: f.Content, Found: found})
	}
	for _, skipped := range input.SkippedFiles {
		notes = append(notes, skipped.Error())
	}
	if len(notes) == 0 && !slices.ContainsFunc(files, func(f File) bool { return len(bytes.TrimSpace(f.Content)) > 0 }) {
		return nil, nil, errors.New("the input is empty: name files or folders of manifests, or pipe them in")
	}
	return files, notes, nil
}

func isAmong(folder string, folders []string) bool {
	return slices.ContainsFunc(folders, func(other string) bool {
		a, errA := os.Stat(folder)
		b, errB := os.Stat(other)
		return errA == nil && errB == nil && os.SameFile(a, b)
	})
}
