"""The files of the page. `uplot*` is uPlot 1.6.32, unchanged. The others are served as they are written."""
