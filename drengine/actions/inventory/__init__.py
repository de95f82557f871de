"""Take an inventory of an HSM, and compare the settings in it with those in Azure."""
