package hints

import "fmt"

// RepositoriesFolder is the folder, in a node's data folder, in which each file describes a backup repository.
const RepositoriesFolder = "backup-repos"

// AddRepository says how a running node gets a backup repository.
func AddRepository(name string) string {
	return fmt.Sprintf("at each node, put its file into the data folder as %s/%.48s.toml, or add it to backup-repo in the --config file; "+
		"unlike serve --backup-repo NAME=FILE, these need no restart", RepositoriesFolder, name)
}
