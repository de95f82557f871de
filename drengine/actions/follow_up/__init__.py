"""Put back the resources around an HSM, as its inventory records them."""
