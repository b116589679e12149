package world

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"tidemark/e2e/sim/kernel"
)

// LoseObject deletes an object from a folder of the repository. It counts from 1, in the order of their names.
func (w *World) LoseObject(folder, number string) error {
	all, err := filepath.Glob(filepath.Join(kernel.Root, Repository, filepath.Clean("/"+folder), "*"))
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(number) // zero for what is no number
	if n < 1 || n > len(all) {
		return fmt.Errorf("%s has %d objects, so none has the number %s", folder, len(all), number)
	}
	return os.Remove(all[n-1])
}
