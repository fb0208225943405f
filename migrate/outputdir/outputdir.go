// Package outputdir writes the folder with the results of a migration. When the migration runs again, the package keeps the edits that a
// person has made to objects.yaml, and backs up every edited file.
package outputdir

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"headgate/internal/statefile"
	"headgate/migrate/edits"
	"headgate/migrate/report"
)

const (
	// ObjectsFile has the converted objects.
	ObjectsFile = "objects.yaml"
	// SecretsFile is the only output that has values of Secrets.
	SecretsFile = "secrets.yaml"
	// lastRunFile has no .json or .yaml extension, so that kubectl and headgate do not read it as a manifest.
	lastRunFile = ".last-run"
)

// lastRun records the output of a migration. The next run compares the files with this record to detect manual edits.
type lastRun struct {
	// Digests holds the SHA-256 of each file.
	Digests map[string]string `json:"digests"`
	// Objects is the generated objects.yaml, without any edit.
	Objects string        `json:"objects,omitempty"`
	Closed  ClosingCauses `json:"closed,omitempty"`
}

// ClosingCauses records why routes fail closed. The map goes from an input route, such as "IngressRoute shop/web", to the IDs of the
// causes.
type ClosingCauses map[string][]string

// ClosingCausesOf collects the causes from the routes of a report.
func ClosingCausesOf(routes []report.Route) ClosingCauses {
	causes := ClosingCauses{}
	for _, route := range routes {
		name := route.Kind + " " + route.Namespace + "/" + route.Name
		for _, f := range route.Findings {
			if f.Level == report.Closed {
				causes[name] = append(causes[name], cmp.Or(f.Cause, report.CauseID(f.Subject, f.Message)))
			}
		}
	}
	return causes
}

func (c ClosingCauses) routesWithNewCauses(earlier ClosingCauses) (routes []string) {
	for route, causes := range c {
		if slices.ContainsFunc(causes, func(id string) bool { return !slices.Contains(earlier[route], id) }) {
			routes = append(routes, route)
		}
	}
	return routes
}

// readLastRun returns the zero value for a folder without a usable record. All its files then count as edited, and are backed up.
func readLastRun(folder string) lastRun {
	text, _ := os.ReadFile(filepath.Join(folder, lastRunFile))
	last, _ := statefile.JSON[lastRun](text)
	return last
}

func digestOf(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

func (l lastRun) readAndCompare(folder, name string) (content []byte, edited bool) {
	content, err := os.ReadFile(filepath.Join(folder, name))
	return content, !os.IsNotExist(err) && digestOf(content) != l.Digests[name]
}

// KeepEdits merges the manual edits of objects.yaml into the newly generated version. It also returns findings for the migration report,
// which say which edits were kept or lost.
//
// A person may have edited a closed route so that it serves requests again. That edit is dropped if the route has gained a cause since the
// last run, because the edit cannot have dealt with the new cause.
func KeepEdits(folder string, generated []byte, closed ClosingCauses) ([]byte, []report.Finding) {
	last := readLastRun(folder)
	current, edited := last.readAndCompare(folder, ObjectsFile)
	if !edited || bytes.Equal(current, generated) {
		return generated, nil
	}
	finding := func(level report.Level, message string) report.Finding {
		return report.Finding{Level: level, Subject: ObjectsFile, Message: message}
	}
	const redoHint = "; make them again, with the help of the backup"
	if last.Digests[ObjectsFile] == "" {
		return generated, []report.Finding{finding(report.Alike, "the folder has no record of the last run, so no edits are kept"+redoHint)}
	}
	merged, err := edits.Merge([]byte(last.Objects), current, generated, closed.routesWithNewCauses(last.Closed))
	if err != nil {
		return generated, []report.Finding{finding(report.Different, "your edits are not kept, because "+err.Error()+redoHint)}
	}
	var findings []report.Finding
	if len(merged.Lost) > 0 {
		findings = append(findings, finding(report.Different,
			"your edits of "+strings.Join(merged.Lost, ", ")+" are not kept, because the same fields have changed in the input"+redoHint))
	}
	if len(merged.ClosedAgain) > 0 {
		findings = append(findings, finding(report.Different, "your edits of "+strings.Join(merged.ClosedAgain, ", ")+
			" are not kept, because those routes fail closed for a cause that the last run did not have; review their causes"+redoHint))
	}
	if len(merged.Kept) > 0 {
		findings = append(findings, finding(report.Alike, "your edits of "+strings.Join(merged.Kept, ", ")+
			" are kept; this report does not include those edits, so check the file with 'headgate lint'"))
	}
	return merged.Text, findings
}

// Write writes the files into folder, in the order of names. It backs up headgate.yaml and each file that a person has edited. It also
// records this run for the next one: generated is objects.yaml without any edit, and closed says why routes fail closed.
func Write(folder string, names []string, files map[string][]byte, generated []byte, closed ClosingCauses) (backups []string, err error) {
	last := readLastRun(folder)
	thisRun := lastRun{Digests: map[string]string{}, Objects: string(generated), Closed: closed}
	for _, name := range names {
		path := filepath.Join(folder, name)
		mode := fs.FileMode(0o644)
		if name == SecretsFile {
			mode = 0o600
		}
		var backup string
		// Only WriteWithBackup creates the folder. headgate.yaml is always the first name, so it is written that way even if it was not edited,
		// or does not exist yet.
		_, edited := last.readAndCompare(folder, name)
		if edited || name == "headgate.yaml" {
			backup, err = statefile.WriteWithBackup(path, files[name], mode)
		} else {
			err = statefile.Write(path, files[name], mode)
		}
		if err != nil {
			return nil, fmt.Errorf("write %s: %w", name, err)
		}
		if backup != "" {
			backups = append(backups, filepath.Base(backup))
		}
		thisRun.Digests[name] = digestOf(files[name])
	}
	// files has objects.yaml with the edits merged in. Record the hash of the unedited version instead, so that the next run finds the file
	// edited, and keeps the edits again.
	thisRun.Digests[ObjectsFile] = digestOf(generated)
	return backups, statefile.Save(filepath.Join(folder, lastRunFile), thisRun, 0o600)
}
