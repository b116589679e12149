package cli

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/cmd/tidemark/internal/restartcheck"
	"tidemark/internal/base/configfile"
	"tidemark/internal/base/fault"
)

// sources records where the settings of serve or gateway come from.
type sources struct {
	file    string
	flags   *pflag.FlagSet // the flags that a file can set
	origins config.Origins
	start   *restartcheck.Start // of the process whose settings these are; nil for this one
}

// variable returns the value of an environment variable, or "".
func (s *sources) variable(name string) string {
	if s.start == nil {
		return envOr(name, "")
	}
	return strings.TrimSpace(s.start.Env[name])
}

// read reads the configuration file that is named by the command's argument, by --config, or by the environment
// variable whose name is in variable. It returns an empty file if none is named. To validate the file, read applies it
// to the flags of scratch, a throwaway command. A malformed value is thus an error even if a flag overrides it.
func (s *sources) read(cmd *cobra.Command, args []string, variable string, scratch *cobra.Command) (file configfile.File, err error) {
	named := cmd.Flags().Changed("config")
	switch {
	case len(args) > 0 && named:
		return file, fault.New(fault.Usage, "name the file once: as an argument or with --config")
	case len(args) > 0:
		s.file = args[0]
	case !named:
		s.file = s.variable(variable)
	}
	if s.file == "" && len(args) == 0 {
		return file, nil
	}
	if s.start != nil && !filepath.IsAbs(s.file) {
		s.file = filepath.Join(s.start.Folder, s.file)
	}
	if file, err = configfile.Read(s.file); err == nil {
		_, err = config.Apply(settable(scratch), nil, file)
	}
	if err != nil {
		return file, fault.New(fault.Usage, "%w", err)
	}
	return file, nil
}

// apply sets the command's flags from the environment and the file.
func (s *sources) apply(cmd *cobra.Command, file configfile.File, env func(key string) (name, value string)) (err error) {
	s.flags = settable(cmd)
	if s.origins, err = config.Apply(s.flags, env, file); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	return nil
}

// locate adds to err the place where the offending setting was made, which is a line of the configuration file or an
// environment variable. It recognizes the setting by the flag that err's message names. If it finds no such place, it
// returns err unchanged.
func (s *sources) locate(err error) error {
	if err == nil {
		return nil
	}
	if where := s.origins.Locate(err.Error(), s.file); where != "" {
		return fmt.Errorf("%s: %w", where, err)
	}
	return err
}

// warn logs a warning for each setting that is probably not what the operator meant. Those are values of the
// configuration file that the environment overrides, and values that are almost certainly mistakes. doubts has further
// such mistakes, which the caller has found.
func (s *sources) warn(log *slog.Logger, doubts []error) {
	for _, warning := range s.origins.Overrides() {
		log.Warn("the environment overrides the configuration file", "detail", warning)
	}
	for _, doubt := range append(s.origins.Doubts(s.flags), doubts...) {
		log.Warn("a setting is probably wrong, and `tidemark config check` refuses it", "detail", s.locate(doubt))
	}
}
