// Package config fills a flag set from environment variables and from a YAML or TOML file.
//
// The flag set is the only list of settings: a key is a flag's name, and the flag parses the value.
// The command line goes first, then the environment, then the file, then the flag's default.
package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/base/configfile"
	"tidemark/internal/base/spelling"
	"tidemark/services/notifier/notify/receiver"
)

// Source is the kind of place that a value comes from.
type Source string

// The sources, in order of precedence.
const (
	FromFlag        Source = "flag"
	FromEnvironment Source = "environment"
	FromFile        Source = "file"
	FromDefault     Source = "default"
)

// Origin records where a value comes from.
type Origin struct {
	Source Source `json:"source"`
	Where  string `json:"where,omitempty"` // a variable's name, or FILE:LINE
	// Overrides is the FILE:LINE of a different value that a variable replaces.
	Overrides string `json:"overrides,omitempty"`

	written []string // the values as the variable or the file has them
	tag     string   // see [configfile.Entry]
}

// Origins has the origin of each setting, by key.
type Origins map[string]Origin

// Variable returns the name of a key's environment variable.
func Variable(key string) string {
	return "TIDEMARK_" + strings.ToUpper(strings.ReplaceAll(key, "-", "_"))
}

// UnknownKeyError is a key in a file that resembles no known one.
type UnknownKeyError struct{ Location, Key string }

func (e UnknownKeyError) Error() string {
	return fmt.Sprintf("%s: unknown key %.80q", e.Location, e.Key)
}

// Apply sets each flag that the command line has not set, from its environment variable or else from the configuration
// file. It returns where each flag's value comes from, and fails for a key in the file that is no flag. env returns the
// name and the value of the variable for a flag's name, with "" if the variable is not set. env may be nil.
func Apply(flags *pflag.FlagSet, env func(key string) (name, value string), file configfile.File) (Origins, error) {
	var keys []string
	flags.VisitAll(func(f *pflag.Flag) { keys = append(keys, f.Name) })
	for _, e := range file.Entries() {
		if flags.Lookup(e.Key) != nil {
			continue
		}
		if near := spelling.Nearest(e.Key, keys); near != "" {
			return nil, fmt.Errorf("%s: unknown key %.80q (did you mean %q?)", file.Location(e), e.Key, near)
		}
		return nil, fmt.Errorf("%w: `tidemark config show` lists the keys", UnknownKeyError{file.Location(e), e.Key})
	}

	origins := Origins{}
	for _, key := range keys {
		var name, value string
		if env != nil {
			name, value = env(key)
		}
		origin, err := applyOne(flags.Lookup(key), name, value, file)
		if err != nil {
			return nil, fmt.Errorf("%s: %s: %w", origin.Where, key, err)
		}
		origins[key] = origin
	}
	return origins, nil
}

// applyOne sets one flag from the source with the highest precedence, and returns that source. variable is the name of the
// flag's environment variable, and fromEnv its value or "".
func applyOne(f *pflag.Flag, variable, fromEnv string, file configfile.File) (Origin, error) {
	e, inFile := file.Find(f.Name)
	switch {
	case f.Changed:
		return Origin{Source: FromFlag}, nil
	case fromEnv != "":
		values := []string{fromEnv}
		if _, repeated := f.Value.(pflag.SliceValue); repeated {
			values = splitList(f, fromEnv)
		}
		origin := Origin{Source: FromEnvironment, Where: variable, written: values}
		if inFile && !slices.Equal(values, e.Values) {
			origin.Overrides = file.Location(e)
		}
		return origin, set(f, values)
	case inFile:
		origin := Origin{Source: FromFile, Where: file.Location(e), written: e.Values, tag: e.Tag}
		values := make([]string, len(e.Values))
		for i, value := range e.Values {
			var err error
			if values[i], err = resolvePath(f, value, filepath.Dir(file.Name())); err != nil {
				return origin, err
			}
		}
		return origin, set(f, values)
	}
	return Origin{Source: FromDefault}, nil
}

// splitList splits the value of an environment variable at its commas, for a flag that takes a list. It does not split
// between the recipients of a mail URL of --notify.
func splitList(f *pflag.Flag, variable string) (values []string) {
	for _, value := range regexp.MustCompile(`\s*,\s*`).Split(variable, -1) {
		last := len(values) - 1
		isRecipient := f.Name == "notify" && last >= 0 && receiver.Continues(values[last], value)
		if isRecipient {
			values[last] += "," + value
		} else {
			values = append(values, value)
		}
	}
	return values
}

// set gives a flag the values from an environment variable or a configuration file. A boolean flag also accepts yes,
// no, on and off.
func set(f *pflag.Flag, values []string) error {
	list, repeated := f.Value.(pflag.SliceValue)
	switch {
	case repeated && len(values) == 0:
		return list.Replace(nil)
	case !repeated && len(values) != 1:
		return errors.New("give one value, not a list")
	}

	f.Changed = true
	for _, value := range values {
		if f.Value.Type() == "bool" {
			switch strings.ToLower(value) {
			case "yes", "on":
				value = "true"
			case "no", "off":
				value = "false"
			}
		}
		switch err := f.Value.Set(value); {
		case err == nil:
		case f.Value.Type() == "bool":
			return fmt.Errorf("%.80q: write true or false", value)
		case f.Value.Type() == "int":
			return fmt.Errorf("%.80q: write a whole number", value)
		default:
			return err
		}
	}
	return nil
}

// pathIn returns the file path in a flag's value, and reports whether the value has one. The path may follow a prefix
// such as unix: or @. The flag's usage text determines which form its values have.
func pathIn(f *pflag.Flag, value string) (string, bool) {
	switch kind, usage := pflag.UnquoteUsage(f); {
	case strings.Contains(usage, "unix:PATH"):
		return strings.CutPrefix(value, "unix:")
	case strings.Contains(usage, "@FILE"):
		return strings.CutPrefix(value, "@")
	case kind == "NAME=FILE":
		_, path, ok := strings.Cut(value, "=")
		// A URL does not count as a path. Otherwise an error about that path would print the URL with its secret.
		return strings.TrimLeft(path, " \t"), ok && !strings.Contains(path, "://")
	default:
		return value, kind == "file" || kind == "folder"
	}
}

// resolvePath resolves a relative path against the configuration file's folder, so that the file means the same to a
// service manager and to a shell.
func resolvePath(f *pflag.Flag, value, folder string) (string, error) {
	path, ok := pathIn(f, value)
	switch {
	case !ok || path == "" || filepath.IsAbs(path):
		return value, nil
	case path[0] == '~' || path[0] == '$':
		return "", fmt.Errorf("%q: ~ and $ are not expanded: write the full path", path)
	}
	return strings.TrimSuffix(value, path) + filepath.Join(folder, path), nil
}

// Overrides returns a warning for each variable that replaces a different value of the file.
func (o Origins) Overrides() []string {
	var warnings []string
	for _, origin := range o {
		if origin.Overrides != "" {
			warnings = append(warnings, origin.Where+" overrides "+origin.Overrides)
		}
	}
	slices.Sort(warnings)
	return warnings
}

// Locate returns where the value that an error message complains about was set. It looks at each --flag in the message,
// and returns the FILE:LINE or environment variable of the first flag that was set in such a place. If there is no such
// flag, it returns "" if the message names a flag from the command line. Otherwise it returns file, the name of the
// configuration file.
func (o Origins) Locate(message, file string) string {
	for _, m := range regexp.MustCompile(`--([a-z-]+)`).FindAllStringSubmatch(message, -1) {
		origin := o[m[1]]
		if origin.Where != "" {
			return origin.Where
		}
		if origin.Source == FromFlag {
			file = ""
		}
	}
	return file
}
