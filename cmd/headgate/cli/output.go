package cli

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// outputFormat is the format in which a command prints its result, as chosen with -o.
type outputFormat string

const (
	textOutput outputFormat = "text"
	yamlOutput outputFormat = "yaml"
	jsonOutput outputFormat = "json"
	// jsonLine is one JSON value per line, for --watch. It is not a value of -o.
	jsonLine outputFormat = "json, a line each"
)

// formatFlag implements the flag -o. It accepts only json and the command's default format.
type formatFlag struct {
	value         *outputFormat
	defaultFormat outputFormat
}

func (f formatFlag) String() string { return string(*f.value) }
func (f formatFlag) Type() string   { return string(f.defaultFormat) + "|json" }

func (f formatFlag) Set(text string) error {
	if o := outputFormat(text); o != f.defaultFormat && o != jsonOutput {
		return fmt.Errorf("write %s or json", f.defaultFormat)
	}
	*f.value = outputFormat(text)
	return nil
}

// addOutputFlag adds -o to a command. format must hold the command's default format, and receives the user's choice.
func addOutputFlag(cmd *cobra.Command, format *outputFormat) {
	cmd.Flags().VarP(formatFlag{format, *format}, "output", "o", "`format` of the output: "+string(*format)+" or json")
}

// printAs prints a command's result. It calls writeText for the text format, and otherwise encodes result as JSON. A returned error
// carries an exit code.
func printAs(w io.Writer, format outputFormat, result any, writeText func(io.Writer) error) error {
	var err error
	if format == textOutput {
		err = writeText(w)
	} else {
		encoder := json.NewEncoder(w)
		encoder.SetEscapeHTML(false) // the output is never HTML
		if format == jsonOutput {
			encoder.SetIndent("", "  ")
		}
		err = encoder.Encode(result)
	}
	if err != nil {
		return failed(fmt.Errorf("print: %w", err))
	}
	return nil
}

// printResult is like printAs, but passes the result to writeText. The functions in cmd/headgate/text have that signature.
func printResult[T any](w io.Writer, format outputFormat, result T, writeText func(io.Writer, T) error) error {
	return printAs(w, format, result, func(w io.Writer) error { return writeText(w, result) })
}

// printWithFaults prints a result, and then makes the command exit with 1 if faultCount is above zero.
func printWithFaults[T any](cmd *cobra.Command, format outputFormat, result T, writeText func(io.Writer, T) error, faultCount int) error {
	err := printResult(cmd.OutOrStdout(), format, result, writeText)
	if err == nil && faultCount > 0 {
		return &exitError{code: exitFailed}
	}
	return err
}

// linePrinter returns a function for printAs that writes one formatted line.
func linePrinter(format string, args ...any) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format+"\n", args...)
		return err
	}
}
