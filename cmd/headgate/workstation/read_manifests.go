package workstation

import (
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"headgate/migrate/fileinput"
	"headgate/migrate/gitops"
	"headgate/ops/manifestfiles"
)

func addVariablesFlag(cmd *cobra.Command, variables *[]string) {
	cmd.Flags().StringArrayVar(variables, "var", nil, "set a ${NAME} variable in the files, as `NAME=VALUE`; may be given several times")
}

func readGitOps(cmd *cobra.Command, paths []string, namespace string, variables []string) (*gitops.Files, error) {
	files, err := newGitOps(paths, namespace, variables)
	if err != nil {
		return nil, err
	}
	input, err := manifestfiles.Read(cmd.InOrStdin(), paths)
	if err != nil {
		return nil, err
	}
	for _, file := range input.Files {
		files.Add(file.Name, file.Content)
	}
	for _, skipped := range input.SkippedFiles {
		files.AddUnreadable(skipped.Path, skipped.Reason)
	}
	// Of the skipped folders, record only those that may hold a Kustomize overlay, because an overlay could change the objects.
	files.SkippedFolders = fileinput.PossibleOverlays(input.SkippedFolders, paths)
	files.SkippedFiles = fileinput.PossibleRoutes(paths, files.SkippedFolders)
	return files, nil
}

func newGitOps(paths []string, namespace string, variables []string) (*gitops.Files, error) {
	workDir, err := os.Getwd()
	if err != nil {
		return nil, fmt.Errorf("find the current folder: %w", err)
	}
	files := &gitops.Files{
		Namespace: namespace, Variables: map[string]string{}, WorkDir: workDir, Repository: fileinput.NewRepository(workDir, paths),
		Silence: silenceLibraries,
	}
	for _, pair := range variables {
		name, value, found := strings.Cut(pair, "=")
		if !found {
			return nil, fmt.Errorf("--var %s: write NAME=VALUE, such as --var DOMAIN=example.com", name)
		}
		files.Variables[name] = value
	}
	return files, nil
}

// silenceLibraries discards what is printed to os.Stderr or the standard log, until restore is called. The command's own error output
// keeps working, because it already holds the file.
//
//nolint:forbidigo // Kustomize writes to the standard log.
func silenceLibraries() (restore func()) {
	stderr, logOutput := os.Stderr, log.Writer()
	os.Stderr = nil // A write to a nil file returns an error.
	log.SetOutput(io.Discard)
	return func() {
		os.Stderr = stderr
		log.SetOutput(logOutput)
	}
}
