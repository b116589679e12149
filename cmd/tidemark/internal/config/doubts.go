package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/pflag"

	"tidemark/internal/base/redact"
)

// Doubts returns an error for each value that its flag has accepted, but that probably does not mean what its author
// intended, such as an unexpanded $VARIABLE. Each error begins with the flag's name. The errors do not quote whole
// values, because values may hold secrets.
func (o Origins) Doubts(flags *pflag.FlagSet) (all []error) {
	flags.VisitAll(func(f *pflag.Flag) {
		origin := o[f.Name]
		values := origin.written
		if list, ok := f.Value.(pflag.SliceValue); ok && origin.Source == FromFlag {
			values = list.GetSlice()
		} else if origin.Source == FromFlag {
			values = []string{f.Value.String()}
		}
		if origin.tag != "" {
			all = append(all, fmt.Errorf("--%s: the YAML tag %.40s is ignored: write the value itself", f.Name, origin.tag))
		}
		for _, value := range values {
			if why := cmp.Or(unexpanded(f, value), misread(f, value)); why != "" {
				all = append(all, fmt.Errorf("--%s: %s", f.Name, why))
			}
		}
	})
	return all
}

// unexpanded returns a complaint if a flag's value contains a placeholder that a shell, a template or systemd was meant
// to replace. Otherwise it returns "".
func unexpanded(f *pflag.Flag, value string) string {
	// The pattern matches ${NAME}, $(COMMAND), {{TEMPLATE}}, $NAME and %NAME%.
	pattern := `\$\{\w+[^}]{0,40}\}|\$\(\w[^)]{0,40}\)|\{\{[^}]{0,40}\}\}|\$[A-Za-z_]\w{0,40}|%[A-Z_]{4,40}%`
	isURL := strings.Contains(value, "://")
	namesReceiver := f.Name == "webhook" || f.Name == "notify" || f.Name == "heartbeat"
	switch {
	case isURL && namesReceiver: // its path and query may have any character
		pattern = `\$\{[A-Z_]{1,40}\}`
	case isURL:
		value = redact.URL(value)
	default:
		pattern += `|%[Hhi]\b` // specifiers of systemd
	}
	if found := regexp.MustCompile(pattern).FindString(value); found != "" {
		return found + " is not expanded: write the value itself"
	}
	if path, ok := pathIn(f, value); ok && (path == "~" || strings.HasPrefix(path, "~/")) {
		return "~ is not expanded: write the full path"
	}
	return ""
}

// misread returns a complaint if a flag reads its value differently from how the value looks, such as 010 as an octal
// number, or "off" as a path. Otherwise it returns "".
func misread(f *pflag.Flag, value string) string {
	path, isPath := pathIn(f, value)
	switch {
	case f.Value.Type() == "int":
		read, _ := strconv.ParseInt(value, 0, 64) // as the flag has done
		if meant, err := strconv.ParseInt(strings.ReplaceAll(value, "_", ""), 10, 64); err == nil && meant != read {
			return fmt.Sprintf("%s is read as the octal number %d: write %d without the leading zero", value, read, meant)
		}
	case strings.ContainsFunc(value, unicode.IsControl):
		return "the value has a line break or another control character: write it on one line"
	case (f.Name == "notify" || f.Name == "heartbeat") && strings.Contains(value, "://"): // these flags accept quotes around a URL
	case regexp.MustCompile(`^(["'].*["']|[“”„‘’].*)$`).MatchString(value):
		return "the quotes are part of the value: write one pair of plain quotes, or none"
	case isPath && strings.TrimSpace(path) != path:
		return "the path begins or ends with a blank"
	case isPath && isSwitch(path):
		return fmt.Sprintf("%s is read as a path, not as a switch: remove the setting, or write ./%s", path, path)
	case f.Name == "listen" && isSwitch(value):
		return value + " is read as a name, not as a switch: write this host's name or address, or remove the setting"
	}
	return ""
}

func isSwitch(word string) bool {
	return slices.Contains([]string{"true", "false", "yes", "no", "on", "off", "none", "null"}, strings.ToLower(word))
}
