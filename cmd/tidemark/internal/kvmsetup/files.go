package kvmsetup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tidemark/internal/base/privatefile"
)

const (
	settingsFolder = "/etc/tidemark"
	unitsFolder    = "/etc/systemd/system"
)

func (s setup) path(name string) string { return filepath.Join(s.root, name) }

func (s setup) exists(name string) bool {
	_, err := os.Stat(s.path(name))
	return err == nil
}

// read returns a file's text, which is empty if there is no such file.
func (s setup) read(name string) (string, error) {
	text, err := os.ReadFile(s.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(text), err
}

// write atomically replaces a file that belongs to the set-up, and lets all users read it, so it must hold no secret.
// After a full disk or a power cut, the earlier content remains.
func (s setup) write(name, text string) error {
	path := s.path(name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := privatefile.Replace(path, text); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return os.Chmod(path, 0o644)
}

// addLine appends a line to a file that lacks it.
func (s setup) addLine(name, line string) error {
	text, err := s.read(name)
	if err != nil || slices.Contains(strings.Split(text, "\n"), line) {
		return err
	}
	return s.appendLine(name, line)
}

// appendLine appends a line to a file, which it creates if needed. The file may be an operator's, so it is changed in
// place, which keeps its owner, mode and links.
func (s setup) appendLine(name, line string) error {
	text, err := s.read(name)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(s.path(name)), 0o755); err != nil {
		return err
	}
	file, err := os.OpenFile(s.path(name), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	if _, err = file.WriteString("\n" + line + "\n"); err != nil {
		// Undo the write, because a part of the line could be read as a different setting.
		err = errors.Join(err, file.Truncate(int64(len(text))))
	}
	return errors.Join(err, file.Sync(), file.Close())
}

// variable returns the value that systemd reads from an environment file, or "".
func (s setup) variable(file, name string) (value string, _ error) {
	text, err := s.read(file)
	for line := range strings.Lines(text) {
		if key, given, ok := strings.Cut(line, "="); ok && strings.TrimSpace(key) == name {
			value = strings.Trim(strings.TrimSpace(given), `"'`)
		}
	}
	return value, err
}

// checkVariable fails if an operator has set a variable to another value.
func (s setup) checkVariable(file, name, value string) error {
	has, err := s.variable(file, name)
	if err == nil && has != "" && has != value {
		return fmt.Errorf("%s at %s has another %s: to use %s, remove that line, and stop the unit that reads it", file, s.hostname, name, value)
	}
	return err
}

// setVariable adds a variable to an environment file, unless that has it. It fails rather than change an operator's value.
func (s setup) setVariable(file, name, value string) error {
	if err := s.checkVariable(file, name, value); err != nil {
		return err
	}
	if has, err := s.variable(file, name); err != nil || has == value {
		return err
	}
	return s.appendLine(file, name+"="+value)
}
