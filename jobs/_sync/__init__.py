"""Generated blocking twins. Read and edit the modules of the same names one directory up."""
