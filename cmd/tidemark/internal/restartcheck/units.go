package restartcheck

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Start is how a process of Tidemark is started.
type Start struct {
	Args    []string // without the program
	Env     map[string]string
	Folder  string   // the working directory
	Sockets []string // the HOST:PORT of each TCP listener that systemd passes
}

// properties are those of one unit, as `systemctl show` prints them.
type properties map[string][]string

func (p properties) one(name string) string { return strings.Join(p[name], " ") }

// showUnits returns all services and sockets, because an operator's own unit can have any name.
func showUnits(ctx context.Context) ([]properties, error) {
	const wanted = "Id,MainPID,ExecStart,Environment,EnvironmentFiles,Listen,Triggers"
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property", wanted, "*.service", "*.socket").Output()
	if err != nil {
		return nil, fmt.Errorf("ask systemctl for the units: %w", err)
	}
	return parseUnits(string(out)), nil
}

func parseUnits(shown string) (units []properties) {
	for block := range strings.SplitSeq(shown, "\n\n") {
		unit := properties{}
		for line := range strings.SplitSeq(block, "\n") {
			if name, value, _ := strings.Cut(line, "="); value != "" {
				unit[name] = append(unit[name], value)
			}
		}
		units = append(units, unit)
	}
	return units
}

// nextStart returns how systemd would start a unit now, which differs from its last start once the operator has edited
// its settings. What a script does between systemd and Tidemark cannot be predicted, so the last start then stands.
func nextStart(unit properties, all []properties, last Start) (Start, error) {
	next := last
	next.Sockets = passedSockets(unit.one("Id"), all)
	command := regexp.MustCompile(`path=\S*/` + program + ` ; argv\[\]=\S+ (.*?) ; ignore_errors=`).FindStringSubmatch(unit.one("ExecStart"))
	if command == nil {
		return next, nil
	}
	var err error
	next.Env, err = environment(unit, last.Env)
	next.Args = expand(command[1], next.Env)
	return next, err
}

func passedSockets(service string, all []properties) (addresses []string) {
	for _, unit := range all {
		if !slices.Contains(strings.Fields(unit.one("Triggers")), service) {
			continue
		}
		for _, listen := range unit["Listen"] {
			address, isStream := strings.CutSuffix(listen, " (Stream)")
			if isUnix := strings.IndexAny(address, "/@") == 0; isStream && !isUnix {
				addresses = append(addresses, address)
			}
		}
	}
	return addresses
}

// environment returns a unit's variables. Those that systemd adds, such as STATE_DIRECTORY, come from the last start.
func environment(unit properties, last map[string]string) (map[string]string, error) {
	env := map[string]string{}
	maps.Copy(env, last)
	maps.DeleteFunc(env, func(name, _ string) bool { return strings.HasPrefix(name, "TIDEMARK_") })
	maps.Copy(env, variables(words(unit.one("Environment"))))

	assignment := regexp.MustCompile(`(?ms)^[ \t]*(\w+)[ \t]*=[ \t]*(?:((?:(?:` + quoted + `)[ \t]*)+)|((?:\\.|[^\\\n])*))`)
	for _, entry := range unit["EnvironmentFiles"] {
		pattern, _, _ := strings.Cut(entry, " (ignore_errors=")
		files, _ := filepath.Glob(pattern) // a malformed pattern matches nothing
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				return nil, err
			}
			for _, m := range assignment.FindAllStringSubmatch(string(text), -1) {
				env[m[1]] = strings.Join(words(m[2]), "") + unescape(strings.TrimSpace(m[3])) // only one of the two has matched
			}
		}
	}
	return env, nil
}

// variables parses a list of NAME=VALUE.
func variables(list []string) map[string]string {
	env := map[string]string{}
	for _, entry := range list {
		name, value, _ := strings.Cut(entry, "=")
		env[name] = value
	}
	return env
}

// expand returns the arguments of a command line. As in systemd.service(5), $NAME becomes the words of its value, and
// ${NAME} stays within its argument.
func expand(line string, env map[string]string) (args []string) {
	braced := regexp.MustCompile(`\$\{\w+\}`)
	for word := range strings.FieldsSeq(line) {
		if name, isVariable := strings.CutPrefix(word, "$"); isVariable && !strings.HasPrefix(name, "{") {
			args = append(args, words(env[name])...)
		} else {
			args = append(args, braced.ReplaceAllStringFunc(word, func(v string) string { return env[strings.Trim(v, "${}")] }))
		}
	}
	return args
}

const quoted = `"(?:\\.|[^"\\])*"|'[^']*'`

// words splits text at the white space outside quotes, and removes the quotes.
func words(text string) []string {
	part := regexp.MustCompile(`(?s)` + quoted + `|\\.`)
	unquote := func(part string) string {
		switch part[0] {
		case '\'':
			return part[1 : len(part)-1]
		case '"':
			return unescape(part[1 : len(part)-1])
		}
		return unescape(part)
	}
	all := regexp.MustCompile(`(?s)(?:`+quoted+`|\\.|\S)+`).FindAllString(text, -1)
	for i, word := range all {
		all[i] = part.ReplaceAllStringFunc(word, unquote)
	}
	return all
}

// unescape joins continued lines, and replaces each other backslash and its character by that character.
func unescape(text string) string {
	return regexp.MustCompile(`\\(?:\n|(.))`).ReplaceAllString(text, "$1")
}
