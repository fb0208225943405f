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
	"headgate/sync/nginx/nginxproc"
)

// Trial is a configuration that the files are tried in.
type Trial struct {
	// Dir holds the folders of the contexts.
	Dir    string
	Model  *model.Model
	Layout nginxconf.Layout
	// Test is Proxy.Test.
	Test func(context.Context, nginxproc.Conf) error
}

// Result is what Accept has found.
type Result struct {
	// Files are those for nginx.conf. They include stand-ins for the missing files that restrict access.
	Files Set
	// Remembered are the last good versions, to store and to pass to the next Accept. They include the missing files.
	Remembered Set
	// Refused has a reason for each refused file, which names the file, and the line where that is known.
	Refused []string
	// Missing names the files that were in force, and of which nginx accepts no version any more. Each entry says what applies instead.
	Missing []string
}

// Accept reads the folders, and finds the files that nginx accepts together. A file that is refused keeps its version in last. If
// nginx refuses that version, too, the file is missing, and its access control fails closed.
func (t Trial) Accept(ctx context.Context, last Set) Result {
	wanted, refused := read(t.Dir, last)
	if len(wanted) == 0 || t.Try(ctx, wanted) == nil {
		return Result{Files: wanted, Remembered: wanted, Refused: refused}
	}
	accepted := last
	if err := t.Try(ctx, last); err != nil {
		if len(last) == 0 || t.Try(ctx, nil) != nil {
			// No file is at fault, so none is judged. Those that are kept may restrict access.
			return Result{Files: last, Remembered: last, Refused: append(refused, fmt.Sprintf("%s: the files cannot be tested: %v", t.Dir, err))}
		}
		accepted = nil // as after a module was removed
	}
	accepted, reasons := t.apply(ctx, accepted, changes(accepted, wanted))
	lost := func() Set {
		return slices.DeleteFunc(slices.Clone(last), func(file nginxconf.Include) bool { return accepted.has(file) || !wanted.has(file) })
	}
	accepted, _ = t.apply(ctx, accepted, lost())
	result := Result{Files: accepted, Remembered: accepted, Refused: append(refused, reasons...)}
	for _, file := range lost() {
		replacement, effect, needed := standIn(file)
		if needed {
			result.Files = result.Files.with(replacement)
		}
		result.Remembered = result.Remembered.with(file)
		result.Missing = append(result.Missing, fmt.Sprintf("%s (%s)", pathOf(t.Dir, file), effect))
	}
	return result
}

// AcceptFirst is Accept for a host that has no last good versions, such as a new one. The files on disk are then the only record
// of what should be in force, so those that nginx refuses count as missing.
func (t Trial) AcceptFirst(ctx context.Context) Result {
	onDisk, _ := read(t.Dir, nil) // Accept reports the files that cannot be read
	return t.Accept(ctx, onDisk)
}

// apply makes as many of the changes as nginx accepts, and returns a reason for each of the others. One change may need another, so
// those that fail are tried again as long as any succeeds.
func (t Trial) apply(ctx context.Context, accepted, waiting Set) (Set, []string) {
	for {
		var failed Set
		var reasons []string
		for _, file := range waiting {
			next := accepted.with(file)
			if err := t.Try(ctx, next); err != nil {
				failed, reasons = append(failed, file), append(reasons, t.reason(file, next, err))
			} else {
				accepted = next
			}
		}
		if len(failed) == len(waiting) {
			return accepted, reasons
		}
		waiting = failed
	}
}

// Try has nginx test the configuration with these files.
func (t Trial) Try(ctx context.Context, files Set) error {
	t.Layout.Includes = files
	rendered, err := nginxconf.Render(t.Model, t.Layout)
	if err != nil {
		return err
	}
	conf := nginxproc.Conf{Text: rendered.Text}
	for _, f := range rendered.Files {
		conf.Files = append(conf.Files, nginxproc.File{Path: f.Path, Content: f.Content})
	}
	return t.Test(ctx, conf)
}

// changes lists the files that differ. Those that are gone have no Hash.
func changes(from, to Set) (changed Set) {
	for _, file := range to {
		if !slices.ContainsFunc(from, func(i nginxconf.Include) bool { return i.Copy() == file.Copy() }) {
			changed = append(changed, file)
		}
	}
	for _, file := range from {
		if _, stays := slices.BinarySearchFunc(to, file, compare); !stays {
			changed = append(changed, nginxconf.Include{Context: file.Context, Name: file.Name})
		}
	}
	return changed
}

var (
	inFile          = regexp.MustCompile(` in /.*/([^/]+):(\d+)$`)
	unknownVariable = regexp.MustCompile(`^unknown "(\w+)" variable`)
)

// reason says why nginx refused the files after a change to one of them, in terms of the administrator's files.
func (t Trial) reason(changed nginxconf.Include, files Set, err error) string {
	path := pathOf(t.Dir, changed)
	if changed.Hash == "" {
		path += " stays although it was removed"
	}
	refusal, is := errors.AsType[*nginxproc.ConfError](err)
	if !is {
		return fmt.Sprintf("%s: %v", path, err)
	}
	message := refusal.Message
	if at := inFile.FindStringSubmatch(message); at != nil {
		for _, file := range files {
			if file.Copy() != at[1] {
				continue
			}
			if compare(file, changed) != 0 {
				path += ": " + pathOf(t.Dir, file)
			}
			return fmt.Sprintf("%s: line %s: %s%s", path, at[2], message[:len(message)-len(at[0])], advice(file, message))
		}
	}
	if variable := unknownVariable.FindStringSubmatch(message); variable != nil { // nginx names no line
		if at := regexp.MustCompile(`\$\{?` + variable[1] + `\b`).FindIndex(changed.Text); at != nil {
			return fmt.Sprintf("%s: line %d: %s", path, 1+bytes.Count(changed.Text[:at[0]], []byte("\n")), message)
		}
	}
	return path + ": " + message
}

func advice(file nginxconf.Include, message string) string {
	if file.Context == nginxconf.HTTPContext && strings.Contains(message, "directive is duplicate") {
		return "; to override headgate's value, move it to the folder server"
	}
	return ""
}
