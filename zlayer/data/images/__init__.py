"""What servers do about images: copies of uploaded ones, and the daily check for newer ones."""
