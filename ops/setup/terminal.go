package setup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// Terminal asks the user the interactive questions of `headgate init` and `headgate join`.
type Terminal struct {
	in  *bufio.Reader
	out io.Writer
}

// NewTerminal returns a Terminal that writes questions to out, and reads one line per answer from in.
func NewTerminal(in io.Reader, out io.Writer) *Terminal { return &Terminal{bufio.NewReader(in), out} }

// IsTerminal reports whether r is a terminal.
func IsTerminal(r io.Reader) bool {
	f, ok := r.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS) // a file descriptor fits in an int
	return err == nil
}

// ErrNoAnswer reports that the input ended, or that the user pressed Ctrl-C, before a question was answered.
var ErrNoAnswer = errors.New("the question was not answered, so no file was written")

// A read from a terminal cannot be interrupted, so cancellation leaves a goroutine behind, and the process must exit soon.
func (t *Terminal) readLine(ctx context.Context) (string, error) {
	type readResult struct {
		text string
		err  error
	}
	results := make(chan readResult, 1) // buffered, because the receiver may have returned
	go func() {
		text, err := t.in.ReadString('\n')
		results <- readResult{text, err}
	}()
	select {
	case <-ctx.Done():
		_, _ = fmt.Fprintln(t.out) // end the line of the prompt
		return "", ctx.Err()
	case r := <-results:
		return r.text, r.err
	}
}

// Ask repeats the question until validate accepts the answer, and prints each validation error. An empty answer selects defaultAnswer.
// Ask returns ErrNoAnswer if the input ends or ctx is canceled.
func (t *Terminal) Ask(ctx context.Context, question, defaultAnswer string, validate func(string) error) (string, error) {
	for {
		hint := ""
		if defaultAnswer != "" {
			hint = " [" + defaultAnswer + "]"
		}
		if _, err := fmt.Fprintf(t.out, "%s%s: ", question, hint); err != nil {
			return "", fmt.Errorf("ask: %w", err)
		}
		line, err := t.readLine(ctx)
		answer := strings.TrimSpace(line)
		if err != nil && answer == "" {
			return "", ErrNoAnswer
		}
		if answer == "" {
			answer = defaultAnswer
		}
		validationErr := validate(answer)
		if validationErr == nil {
			return answer, nil
		}
		if _, err := fmt.Fprintf(t.out, "  %v\n", validationErr); err != nil {
			return "", fmt.Errorf("ask: %w", err)
		}
	}
}

// ExpandHome replaces a leading "~/" by the user's home directory, as a shell does.
func ExpandHome(answer string) string {
	rest, ok := strings.CutPrefix(answer, "~/")
	home, err := os.UserHomeDir()
	if !ok || err != nil {
		return answer
	}
	return filepath.Join(home, rest)
}

// SplitList splits an answer such as "a, b c" at commas, spaces and tabs.
func SplitList(answer string) []string {
	return strings.FieldsFunc(answer, func(r rune) bool { return r == ',' || r == ' ' || r == '\t' })
}
