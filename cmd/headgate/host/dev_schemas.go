package host

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config/configschema"
	"headgate/gateway/edgepolicy/schema"
)

func newDevSchemas() *cobra.Command {
	var out string
	cmd := &cobra.Command{
		Use:     "schemas",
		Short:   "Write the JSON schemas of headgate.yaml and EdgePolicy",
		Long:    "schemas writes headgate.schema.json and edgepolicy.schema.json, for editors. 'make package' and 'make release' run it.",
		Example: "  headgate dev schemas --out build/schemas",
		Args:    cobra.NoArgs,
		RunE:    func(*cobra.Command, []string) error { return cli.Failed(writeSchemas(out)) },
	}
	cmd.Flags().StringVar(&out, "out", "build/schemas", "`folder` to write to")
	return cmd
}

func writeSchemas(folder string) error {
	if err := os.MkdirAll(folder, 0o755); err != nil {
		return fmt.Errorf("--out: %w", err)
	}
	schemas := map[string]any{"headgate.schema.json": configschema.JSONSchema(), "edgepolicy.schema.json": schema.JSONSchema()}
	for name, content := range schemas {
		encoded, err := json.MarshalIndent(content, "", "  ")
		if err != nil {
			return fmt.Errorf("encode %s: %w", name, err)
		}
		if err := os.WriteFile(filepath.Join(folder, name), append(encoded, '\n'), 0o644); err != nil {
			return fmt.Errorf("--out: %w", err)
		}
	}
	return nil
}
