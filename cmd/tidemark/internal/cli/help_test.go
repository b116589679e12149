package cli

import (
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/hints"
)

func TestEveryCommandHasExamplesThatParse(t *testing.T) {
	tier.Medium(t)
	unused := examples()
	word, afterCommand := regexp.MustCompile(`'[^']*'|\S+`), regexp.MustCompile(`[#|<>].*`)
	eachCommand(newRoot(&cli{}), func(cmd *cobra.Command) {
		delete(unused, cmd.CommandPath())
		if !strings.Contains(cmd.Example, cmd.CommandPath()) {
			t.Errorf("examples.txt has no example of %q", cmd.CommandPath())
		}
		for line := range strings.Lines(cmd.Example) {
			if words := word.FindAllString(afterCommand.ReplaceAllString(line, ""), -1); len(words) > 0 {
				parseExample(t, words)
			}
		}
	})
	for path := range unused {
		t.Errorf("examples.txt names %q, which is no command", path)
	}
}

func parseExample(t *testing.T, words []string) {
	cmd, rest, err := newRoot(&cli{}).Find(words[1:])
	if err == nil {
		err = cmd.ParseFlags(rest)
	}
	if err == nil {
		err = cmd.ValidateArgs(cmd.Flags().Args())
	}
	if err != nil || words[0] != "tidemark" || isGroup(cmd) {
		t.Errorf("%q is no complete command: %v", words, err)
	}
	for word := range strings.FieldsSeq(cmd.Use) {
		if strings.HasPrefix(word, "--") && !slices.Contains(words, word) && !slices.Contains(words, "--config") {
			t.Errorf("%q lacks %s", words, word)
		}
	}
}

func TestEveryTopLevelCommandIsInAGroup(t *testing.T) {
	for _, cmd := range newRoot(&cli{}).Commands() {
		if cmd.GroupID == "" && !cmd.Hidden {
			t.Errorf("%s is in no group: add it to one in tasks", cmd.Name())
		}
	}
	_, out, _ := tidemark(t, "", "help")
	if !strings.Contains(out, "\nAccess commands:\n  access ") || strings.Contains(out, "Additional Commands") {
		t.Errorf("the help is\n%s", out)
	}
}

func TestLocalCommandsExist(t *testing.T) {
	for _, local := range hints.Local() {
		if cmd, _, _ := newRoot(&cli{}).Find(strings.Fields(local)); cmd.CommandPath() != "tidemark "+local {
			t.Errorf("hints.Local names %q, which is no command", local)
		}
	}
}

func TestSuggestions(t *testing.T) {
	for command, want := range map[string]string{
		"stauts":                       `"status"`,
		"-o table snapshot ls":         `"snap"`,
		"promote vms":                  `"mirror promote"`,
		"image craete vms/a --size 1G": `"create"`,
		"image delete vms/a":           `"remove"`,
		"mirror peer lsit --help":      `"list"`,
		"completion bsah":              `"bash"`,
		"help mirror promot":           `"promote"`,
		"image create vms/a --szie 1G": `--size`,
	} {
		code, out, messages := tidemark(t, "", strings.Fields(command)...)
		if code != 2 || out != "" || strings.Count(messages, "\n") != 1 || !strings.Contains(messages, "(did you mean "+want+"?)") {
			t.Errorf("%s: exit code %d: %s%s", command, code, out, messages)
		}
	}
}

func TestVersionFlagPrintsWhatTheCommandDoes(t *testing.T) {
	for _, format := range []string{term.FormatTable, term.FormatJSON} {
		_, want, _ := tidemark(t, "", "version", "-o", format)
		if code, got, _ := tidemark(t, "", "--version", "-o", format); code != 0 || got != want {
			t.Errorf("exit code %d: %q, want %q", code, got, want)
		}
	}
}

// TestFlagsTakeWhatPeopleType: no command has a reader of sizes or times of its own.
func TestFlagsTakeWhatPeopleType(t *testing.T) {
	typed := map[string]string{"duration": "7 days", "size": "1.5 GiB", "rate": "10 MiB/s"}
	var look func(cmd *cobra.Command)
	look = func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if text, known := typed[f.Value.Type()]; known {
				if err := f.Value.Set(text); err != nil {
					t.Errorf("%s --%s: %v", cmd.CommandPath(), f.Name, err)
				}
			}
		})
		for _, sub := range cmd.Commands() {
			look(sub)
		}
	}
	look(newRoot(&cli{Out: io.Discard, Messages: io.Discard}))
}

// Scripts read the names of flags from the help.
func TestHelpPrintsSwitchesWithoutValues(t *testing.T) {
	eachCommand(newRoot(&cli{}), func(cmd *cobra.Command) {
		if strings.Contains(helpText(cmd), "[=true") {
			t.Errorf("the help of %q prints the values of a switch", cmd.CommandPath())
		}
	})
}
