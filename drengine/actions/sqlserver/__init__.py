"""Point SQL Server instances with an EKM provider at another HSM."""
