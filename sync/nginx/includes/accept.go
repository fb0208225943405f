package includes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/internal/lazyregexp"
	"headgate/sync/nginx/nginxproc"
)

// Validator tests the administrator's files of custom nginx directives, by including them in a complete nginx.conf.
type Validator struct {
	// Dir has one subfolder per nginx context: main, http, server and location.
	Dir    string
	Model  *model.Model
	Layout nginxconf.Layout
	// Test runs `nginx -t` on a configuration.
	Test func(context.Context, nginxproc.Conf) error
}

// Result is the outcome of Accept.
//
// The "last good" version of a file is the newest one that nginx has accepted. It stays in use if the current version is rejected. A file
// is "unusable" if nginx rejects both versions, for example because the nginx module for one of its directives has been uninstalled.
type Result struct {
	// Files are the files to include in nginx.conf. An unusable file that restricts access is replaced by a fallback that fails closed.
	Files Set
	// LastGood has the last good version of each file, including the unusable files. Store it, and pass it to the next Accept.
	LastGood Set
	// Refused has one message per rejected file, with the path and, if known, the line number.
	Refused []string
	// Unusable has one message per unusable file, which says what applies instead.
	Unusable []string
}

// Accept reads the files in Dir, and returns a set of them that nginx accepts together. A rejected file falls back to its version in
// lastGood. If nginx rejects that version too, the file counts as unusable, and its access control fails closed.
func (v Validator) Accept(ctx context.Context, lastGood Set) Result {
	onDisk, refused := readAll(v.Dir, lastGood)
	if len(onDisk) == 0 || v.Validate(ctx, onDisk) == nil {
		return Result{Files: onDisk, LastGood: onDisk, Refused: refused}
	}
	// Some file is invalid. Start from a set that nginx accepts, normally the last good set, and then try the changes one by one.
	accepted := lastGood
	if err := v.Validate(ctx, lastGood); err != nil {
		if len(lastGood) == 0 || v.Validate(ctx, nil) != nil {
			// nginx rejects the configuration even without any of the files, so the test says nothing about them. Keep the last good versions, which
			// may restrict access.
			return Result{
				Files: lastGood, LastGood: lastGood, Refused: append(refused, fmt.Sprintf("%s: the files cannot be tested: %v", v.Dir, err)),
			}
		}
		accepted = nil // the last good set has become invalid, for example because a module was removed, so start from no files
	}
	accepted, reasons := v.applyChanges(ctx, accepted, changedFiles(accepted, onDisk))
	// After a start from no files, accepted lacks every file whose current version is invalid. Try the last good version of each such file.
	// The files that accepted still lacks after that are unusable.
	accepted, _ = v.applyChanges(ctx, accepted, lastGoodOfMissingFiles(lastGood, onDisk, accepted))
	result := Result{Files: accepted, LastGood: accepted, Refused: append(refused, reasons...)}
	unusable := lastGoodOfMissingFiles(lastGood, onDisk, accepted)
	for _, file := range unusable {
		replacement, effect, needed := fallbackFor(file)
		if needed {
			result.Files = result.Files.with(replacement)
		}
		result.LastGood = result.LastGood.with(file)
		result.Unusable = append(result.Unusable, fmt.Sprintf("%s (%s)", pathOf(v.Dir, file), effect))
	}
	return result
}

func lastGoodOfMissingFiles(lastGood, onDisk, accepted Set) Set {
	return slices.DeleteFunc(slices.Clone(lastGood), func(file nginxconf.Include) bool { return accepted.has(file) || !onDisk.has(file) })
}

// AcceptFirst is Accept for a host that has no last good versions, such as a new host. Accept would simply leave out a rejected file there,
// and with it any access control. So AcceptFirst passes the files on disk as their own last good versions. A rejected file then counts as
// unusable, and fails closed.
func (v Validator) AcceptFirst(ctx context.Context) Result {
	onDisk, _ := readAll(v.Dir, nil) // Accept reports the files that cannot be read
	return v.Accept(ctx, onDisk)
}

// A change may depend on a later one: a.conf may use a variable that the new b.conf defines. So the rejected changes are retried until a
// round makes no progress.
func (v Validator) applyChanges(ctx context.Context, accepted, pending Set) (Set, []string) {
	for {
		var failed Set
		var reasons []string
		for _, file := range pending {
			next := accepted.with(file)
			if err := v.Validate(ctx, next); err != nil {
				failed = append(failed, file)
				reasons = append(reasons, v.describeError(file, next, err))
			} else {
				accepted = next
			}
		}
		if len(failed) == len(pending) {
			return accepted, reasons
		}
		pending = failed
	}
}

func (v Validator) Validate(ctx context.Context, files Set) error {
	v.Layout.Includes = files
	rendered, err := nginxconf.Render(v.Model, v.Layout)
	if err != nil {
		return err
	}
	conf := nginxproc.Conf{Text: rendered.Text}
	for _, f := range rendered.Files {
		conf.Files = append(conf.Files, nginxproc.File{Path: f.Path, Content: f.Content})
	}
	return v.Test(ctx, conf)
}

// A removed file has an empty Hash.
func changedFiles(before, after Set) (changed Set) {
	for _, file := range after {
		if !slices.ContainsFunc(before, func(i nginxconf.Include) bool { return i.CopyName() == file.CopyName() }) {
			changed = append(changed, file)
		}
	}
	for _, file := range before {
		if _, exists := slices.BinarySearchFunc(after, file, compareByContextAndName); !exists {
			removal := nginxconf.Include{Context: file.Context, Name: file.Name}
			changed = append(changed, removal)
		}
	}
	return changed
}

// errorLocation captures the file name and line in "... in /path/file.conf:12".
var (
	errorLocation   = lazyregexp.New(` in /.*/([^/]+):(\d+)$`)
	unknownVariable = lazyregexp.New(`^unknown "(\w+)" variable`)
)

// nginx reads copies of the files under generated names, so the message is rewritten to name the administrator's original file.
func (v Validator) describeError(changedFile nginxconf.Include, files Set, err error) string {
	subject := pathOf(v.Dir, changedFile)
	if wasRemoved := changedFile.Hash == ""; wasRemoved {
		subject += " was removed, but is still in use"
	}
	confErr, ok := errors.AsType[*nginxproc.ConfError](err)
	if !ok {
		return fmt.Sprintf("%s: %v", subject, err)
	}
	message := confErr.Message
	if match := errorLocation.FindStringSubmatch(message); match != nil {
		location, copyName, line := match[0], match[1], match[2]
		for _, file := range files {
			if file.CopyName() != copyName {
				continue
			}
			if compareByContextAndName(file, changedFile) != 0 { // the change has caused an error in another file, so name both
				subject += ": " + pathOf(v.Dir, file)
			}
			return fmt.Sprintf("%s: line %s: %s%s", subject, line, strings.TrimSuffix(message, location), fixHint(file, message))
		}
	}
	// For an unknown variable, nginx gives no line number, so search for the variable in the changed file.
	if variable := unknownVariable.FindStringSubmatch(message); variable != nil {
		reference := regexp.MustCompile(`\$\{?` + variable[1] + `\b`) // $name or ${name}
		if position := reference.FindIndex(changedFile.Text); position != nil {
			line := 1 + bytes.Count(changedFile.Text[:position[0]], []byte("\n"))
			return fmt.Sprintf("%s: line %d: %s", subject, line, message)
		}
	}
	return subject + ": " + message
}

func fixHint(file nginxconf.Include, message string) string {
	if file.Context == nginxconf.HTTPContext && strings.Contains(message, "directive is duplicate") {
		return "; to override headgate's value, move it to the folder server"
	}
	return ""
}
