package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
)

const ratio = "ratio"

type report struct {
	// Columns are the clusters, and with two of them the ratio of the first to the second.
	Columns []string `json:"columns"`
	Rows    []row    `json:"rows"`
}

type row struct {
	Workload string `json:"workload"`
	Figure   string `json:"figure"`
	// Cells lacks the columns that have no value.
	Cells map[string]cell `json:"cells"`
}

type cell struct {
	Median float64   `json:"median"`
	Min    float64   `json:"min"`
	Max    float64   `json:"max"`
	Rounds []float64 `json:"rounds"`
}

// summarize takes each ratio as the quotient of the two clusters' medians.
func summarize(clusters []cluster, names []string, results map[string][][]figures) (r report) {
	for _, c := range clusters {
		r.Columns = append(r.Columns, c.name)
	}
	if len(clusters) == 2 {
		r.Columns = append(r.Columns, ratio)
	}
	for _, name := range names {
		for _, figure := range slices.Sorted(maps.Keys(results[name][0][0])) {
			cells := map[string]cell{}
			add := func(column string, value float64) { cells[column] = newCell(append(cells[column].Rounds, value)) }
			for _, round := range results[name] {
				for i, f := range round {
					if value, exists := f[figure]; exists {
						add(r.Columns[i], value)
					}
				}
			}
			if len(clusters) == 2 && cells[r.Columns[1]].Median != 0 {
				add(ratio, cells[r.Columns[0]].Median/cells[r.Columns[1]].Median)
			}
			r.Rows = append(r.Rows, row{name, figure, cells})
		}
	}
	return r
}

func newCell(rounds []float64) cell {
	sorted, last := slices.Sorted(slices.Values(rounds)), len(rounds)-1
	return cell{Median: (sorted[last/2] + sorted[(last+1)/2]) / 2, Min: sorted[0], Max: sorted[last], Rounds: rounds}
}

func (c cell) String() string {
	switch len(c.Rounds) {
	case 0:
		return ""
	case 1:
		return number(c.Median)
	}
	return fmt.Sprintf("%s (%s–%s)", number(c.Median), number(c.Min), number(c.Max))
}

func number(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}

// lines returns the heading and the rows.
func (r report) lines(separator string) []string {
	lines := []string{strings.Join(append([]string{"workload", "figure"}, r.Columns...), separator)}
	for _, row := range r.Rows {
		cells := []string{row.Workload, row.Figure}
		for _, column := range r.Columns {
			cells = append(cells, row.Cells[column].String())
		}
		lines = append(lines, strings.Join(cells, separator))
	}
	return lines
}

func (r report) markdown() string {
	alignment := "--- | ---" + strings.Repeat(" | ---:", len(r.Columns))
	return "| " + strings.Join(slices.Insert(r.lines(" | "), 1, alignment), " |\n| ") + " |\n"
}

// write prints the table first, so that a bad path loses no results.
func (r report) write() {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, strings.Join(r.lines("\t"), "\n"))
	must(table.Flush())
	if *markdownFile != "" {
		must(os.WriteFile(*markdownFile, []byte(r.markdown()), 0o644))
	}
	if *jsonFile != "" {
		text, err := json.MarshalIndent(r, "", "  ")
		must(err)
		must(os.WriteFile(*jsonFile, append(text, '\n'), 0o644))
	}
}
