package sitetest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// WithoutContexts calls run, which runs a package's tests, with an empty configuration folder. Otherwise a command
// without an address would go to the site that the developer has selected. It returns the exit code. The TestMain of
// each package that runs commands calls it.
func WithoutContexts(run func() int) int {
	folder, err := os.MkdirTemp("", "tidemark-config-")
	if err == nil {
		defer func() { _ = os.RemoveAll(folder) }() // a temporary folder: best effort
		// Tests build programs, and the go command keeps its own settings in the real folder.
		if own, _ := os.UserConfigDir(); own != "" && os.Getenv("GOENV") == "" {
			err = os.Setenv("GOENV", filepath.Join(own, "go", "env"))
		}
		err = errors.Join(err, os.Setenv("XDG_CONFIG_HOME", folder), os.Unsetenv("TIDEMARK_CONTEXT"))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "hide the user's contexts:", err)
		return 1
	}
	return run()
}
