package main

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// outputFormat is the format in which a command prints its result, as chosen with -o.
type output string

const (
	textOutput output = "text"
	yamlOutput output = "yaml"
	jsonOutput output = "json"
	// jsonLine is one JSON value per line, for --watch. It is not a value of -o.
	jsonLine output = "json, a line each"
)

// formatFlag implements the flag -o. It accepts only json and the command's default format.
type formatFlag struct {
	value *output
	usual output
}

func (f formatFlag) String() string { return string(*f.value) }
func (f formatFlag) Type() string   { return string(f.usual) + "|json" }

func (f formatFlag) Set(text string) error {
	if o := output(text); o != f.usual && o != jsonOutput {
		return fmt.Errorf("write %s or json", f.usual)
	}
	*f.value = output(text)
	return nil
}

// addOutputFlag adds -o to a command. format must hold the command's default format, and receives the user's choice.
func outputFlag(cmd *cobra.Command, o *output) {
	cmd.Flags().VarP(formatFlag{o, *o}, "output", "o", "`format` of the output: "+string(*o)+" or json")
}

// printAs prints a command's result. It calls writeText for the text format, and otherwise encodes result as JSON. A returned error
// carries an exit code.
func printAs(w io.Writer, as output, what any, text func(io.Writer) error) error {
	var err error
	if as == textOutput {
		err = text(w)
	} else {
		encoder := json.NewEncoder(w)
		encoder.SetEscapeHTML(false) // the output is never HTML
		if as == jsonOutput {
			encoder.SetIndent("", "  ")
		}
		err = encoder.Encode(what)
	}
	if err != nil {
		return failed(fmt.Errorf("print: %w", err))
	}
	return nil
}

// printResult is like printAs, but passes the result to writeText. The functions in cmd/headgate/text have that signature.
func printAnswer[T any](w io.Writer, as output, answer T, text func(io.Writer, T) error) error {
	return printAs(w, as, answer, func(w io.Writer) error { return text(w, answer) })
}

// printWithFaults prints a result, and then makes the command exit with 1 if faultCount is above zero.
func printWithFaults[T any](cmd *cobra.Command, as output, answer T, text func(io.Writer, T) error, faults int) error {
	err := printAnswer(cmd.OutOrStdout(), as, answer, text)
	if err == nil && faults > 0 {
		return &exitError{code: exitFailed}
	}
	return err
}

// linePrinter returns a function for printAs that writes one formatted line.
func sentence(format string, args ...any) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format+"\n", args...)
		return err
	}
}
